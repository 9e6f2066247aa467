//! Writes the results of `make bench-scale` as a table and a chart.

use super::results_directory;
use super::scale::{Cost, Figures};
use plotters::prelude::*;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

const SIZE: (u32, u32) = (960, 420);
const BLUE: RGBColor = RGBColor(0, 114, 178);
const GREEN: RGBColor = RGBColor(0, 158, 115);
const RED: RGBColor = RGBColor(213, 94, 0);

type Points = Vec<(f64, f64)>;

pub fn write(all: &[Figures], whole: bool) {
    let dir = results_directory(whole);
    fs::write(dir.join("growth.md"), table(all)).unwrap();
    plot(all, &dir.join("growth.svg")).unwrap();
    println!("written to {}", dir.display());
}

fn table(all: &[Figures]) -> String {
    let mut text = "# Clusters of different sizes\n\nWritten by `make bench-scale`: one cluster at a time on two processors, at rest for 20 s.\n\n\
        - *voter*: a voter that owns no VIP. *member*: a member that does not vote.\n\
        - All nodes have the default timers (`lan`).\n\
        - The packets are adverts, answers, QUIC acknowledgments, gossip and ARP.\n\n\
        ![CPU by nodes and by VIPs](growth.svg)\n\n"
        .to_owned();
    text += &costs(all);
    text += "\nTime from a stop or a cut of the owner until the next node has announced the VIPs, and from `haclusterd vip add` \
        until all nodes use the new VIP, in ms:\n\n\
        | nodes | VIPs | stop: first VIP | all | cut: first VIP | all | VIP added |\n|---|---|---|---|---|---|---|\n";
    for Figures { nodes, vips, vip_added, stopped, cut_off, .. } in all {
        writeln!(
            text,
            "| {nodes} | {vips} | {:.0} | {:.0} | {:.0} | {:.0} | {vip_added:.0} |",
            stopped.first, stopped.last, cut_off.first, cut_off.last
        )
        .unwrap();
    }
    text
}

/// Returns a table of what each node uses at rest.
pub fn costs(all: &[Figures]) -> String {
    let mut text = "| nodes | VIPs | role | CPU, % of a core | memory, MB | packets/s out | in | kbit/s out | wake-ups/s |\n\
        |---|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for of in all {
        let rows = [("owner", Some(of.owner)), ("voter", Some(of.another)), ("member", of.last)];
        for (role, cost) in rows.into_iter().filter_map(|(role, cost)| Some((role, cost?))) {
            let Cost { cpu_percent, resident_mb, packets_out, packets_in, kbit_out, wakeups } = cost;
            writeln!(
                text,
                "| {} | {} | {role} | {cpu_percent:.2} | {resident_mb:.1} | {packets_out:.0} | {packets_in:.0} | {kbit_out:.0} | {wakeups:.0} |",
                of.nodes,
                of.vips
            )
            .unwrap();
        }
    }
    text
}

#[allow(clippy::cast_precision_loss)]
fn points(all: &[Figures], x: fn(&Figures) -> usize, y: impl Fn(&Figures) -> Option<Cost>) -> Points {
    let mut points: Points = all.iter().filter_map(|of| Some((x(of) as f64, y(of)?.cpu_percent))).collect();
    points.sort_by(|a, b| a.0.total_cmp(&b.0));
    points
}

fn plot(all: &[Figures], file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let root = SVGBackend::new(file, SIZE).into_drawing_area();
    root.fill(&WHITE)?;
    let (left, right) = root.split_horizontally(SIZE.0 / 2);
    // Each chart varies either the VIPs or the nodes, and uses the most common value for the other.
    let owner_by_vips = |of: &Figures| Some(of.owner).filter(|_| of.nodes == 3);
    let voter_by_vips = |of: &Figures| Some(of.another).filter(|_| of.nodes == 3);
    let owner_by_nodes = |of: &Figures| Some(of.owner).filter(|_| of.vips == 1);
    let member_by_nodes = |of: &Figures| of.last.filter(|_| of.vips == 1);
    let by_vips = [
        ("owner", BLUE, points(all, |of| of.vips, owner_by_vips)),
        ("voter", GREEN, points(all, |of| of.vips, voter_by_vips)),
    ];
    let by_nodes = [
        ("owner, voter", BLUE, points(all, |of| of.nodes, owner_by_nodes)),
        ("member", RED, points(all, |of| of.nodes, member_by_nodes)),
    ];
    draw(&left, "CPU, % of a core, by nodes (1 VIP)", 3.0..30.0, &by_nodes)?;
    draw(&right, "CPU, % of a core, by VIPs (3 nodes)", 1.0..1000.0, &by_vips)?;
    root.present()?;
    Ok(())
}

fn draw(
    area: &DrawingArea<SVGBackend<'_>, plotters::coord::Shift>,
    caption: &str,
    range: std::ops::Range<f64>,
    lines: &[(&str, RGBColor, Points)],
) -> Result<(), Box<dyn std::error::Error>> {
    let highest = lines.iter().flat_map(|(_, _, points)| points).map(|point| point.1).fold(1.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .caption(caption, ("sans-serif", 16))
        .margin(10)
        .x_label_area_size(30)
        .y_label_area_size(40)
        .build_cartesian_2d(range.log_scale(), 0.0..highest * 1.1)?;
    chart.configure_mesh().label_style(("sans-serif", 12)).draw()?;
    for (name, color, points) in lines {
        let color = *color;
        chart.draw_series([PathElement::new(points.clone(), color.stroke_width(2))])?;
        let dots = points.iter().map(|point| Circle::new(*point, 4, color.filled()));
        chart
            .draw_series(dots)?
            .label(*name)
            .legend(move |(x, y)| Circle::new((x + 8, y), 4, color.filled()));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .background_style(WHITE.mix(0.9))
        .label_font(("sans-serif", 12))
        .draw()?;
    Ok(())
}
