//! Writes the results of `make bench NAME=scale` as a table and a chart.

use super::meter::Cost;
use super::results_directory;
use super::scale::Figures;
use plotters::prelude::*;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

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
    let mut text = "# Clusters of different sizes\n\nWritten by `make bench NAME=scale`: one cluster at a time on two processors, at rest for 20 s.\n\n\
        - *voter*: a voter that owns no VIP. *member*: a member that does not vote.\n\
        - Both programs have their default timers. keepalived has all addresses in one instance.\n\
        - Both check nginx each second, keepalived with curl. The CPU time includes the check's programs.\n\
        - *private*: the part of the memory that no file backs. The rest is mostly the program and its libraries.\n\
        - The packets are adverts, answers, QUIC acknowledgments, gossip and ARP.\n\n\
        ![CPU by nodes and by VIPs](growth.svg)\n\n"
        .to_owned();
    text += &costs(all);
    text += "\n## Moves\nTime in ms from a stop or a cut of the owner until the next node has announced the VIPs. *Broadcasts*: \
        ARP broadcasts of all hosts in 20 s at rest. *Peak*: the most ARP packets of one host in a second of these takeovers.\n\n";
    text += &moves(all);
    text += "\n## Changes\nTimes in ms:\n\n\
        - *VIP added*: until `haclusterd vip add` returns.\n\
        - *Start*: all daemons start together, until `status` has shown no problem on each, apart from the busy processors.\n\
        - *Pause*: the owner of a pair has paused for 0.5 s, until each VIP is on one host.\n\n";
    text + &times(all)
}

pub fn moves(all: &[Figures]) -> String {
    let mut text =
        "| nodes | VIPs | program | stop: first VIP | all | cut: first VIP | all | broadcasts | peak |\n\
        |---|---|---|---|---|---|---|---|---|\n"
            .to_owned();
    for Figures { nodes, vips, broadcasts, stopped, cut_off, cluster, .. } in all {
        let program = if cluster.is_some() { "haclusterd" } else { "keepalived" };
        let times = [stopped.first, stopped.last, cut_off.first, cut_off.last].map(millis).join(" | ");
        let peak = stopped.arp_peak.max(cut_off.arp_peak);
        writeln!(text, "| {nodes} | {vips} | {program} | {times} | {broadcasts} | {peak} |").unwrap();
    }
    text
}

pub fn times(all: &[Figures]) -> String {
    let mut text = "| nodes | VIPs | VIP added | start | pause |\n|---|---|---|---|---|\n".to_owned();
    for Figures { nodes, vips, cluster, .. } in all {
        let Some(times) = cluster else { continue };
        let [added, started] = [times.vip_added, times.started].map(millis);
        let paused = times.paused.map_or("-".into(), millis);
        writeln!(text, "| {nodes} | {vips} | {added} | {started} | {paused} |").unwrap();
    }
    text
}

fn millis(time: Duration) -> String {
    time.as_millis().to_string()
}

/// Returns a table of what each node uses at rest.
pub fn costs(all: &[Figures]) -> String {
    let mut text = "| nodes | VIPs | role | CPU, % of a core | memory, MB | private | packets/s out | in | kbit/s out | wake-ups/s |\n\
        |---|---|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for of in all {
        let [owner, another] =
            if of.cluster.is_some() { ["owner", "voter"] } else { ["keepalived's master", "its backup"] };
        let rows = [(owner, Some(of.owner)), (another, Some(of.another)), ("member", of.last)];
        for (role, cost) in rows.into_iter().filter_map(|(role, cost)| Some((role, cost?))) {
            let Cost { cpu_percent, resident_mb, private_mb, packets_out, packets_in, kbit_out, wakeups } =
                cost;
            writeln!(
                text,
                "| {} | {} | {role} | {cpu_percent:.2} | {resident_mb:.1} | {private_mb:.1} | {packets_out:.0} | {packets_in:.0} | {kbit_out:.0} | {wakeups:.0} |",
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
    let clusters = all.iter().filter(|of| of.cluster.is_some());
    let mut points: Points = clusters.filter_map(|of| Some((x(of) as f64, y(of)?.cpu_percent))).collect();
    points.sort_by(|a, b| a.0.total_cmp(&b.0));
    points
}

fn plot(all: &[Figures], file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let root = SVGBackend::new(file, SIZE).into_drawing_area();
    root.fill(&WHITE)?;
    let (left, right) = root.split_horizontally(SIZE.0 / 2);
    // Each chart varies either the VIPs or the nodes, and uses the most common value for the other.
    let owner_by_vips = |of: &Figures| (of.nodes == 3).then_some(of.owner);
    let voter_by_vips = |of: &Figures| (of.nodes == 3).then_some(of.another);
    let owner_by_nodes = |of: &Figures| (of.vips == 1).then_some(of.owner);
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
