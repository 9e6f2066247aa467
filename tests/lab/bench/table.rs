//! Writes the results of `make bench` as a table and a chart.

use super::fault::{AtStake, FAULTS};
use super::system::SYSTEMS;
use super::{ROUNDS, Run, results_directory};
use plotters::prelude::*;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

const COLORS: [RGBColor; SYSTEMS.len()] = [
    RGBColor(120, 120, 120),
    RGBColor(60, 60, 60),
    RGBColor(0, 114, 178),
    RGBColor(0, 158, 115),
    RGBColor(213, 94, 0),
];
const SIZE: (u32, u32) = (960, 780);

/// The results of one fault on one system.
struct Cell {
    gaps_ms: Vec<f64>,
    /// The median. `None`: the VIP never moved.
    move_ms: Option<f64>,
    failed: usize,
    delayed: usize,
    lost: Option<usize>,
    two_ms: f64,
    for_good: usize,
}

impl Cell {
    /// Returns `None` if this combination was not measured.
    fn of(runs: &[Run], fault: &str, system: &str) -> Option<Cell> {
        let own: Vec<&Run> = runs.iter().filter(|run| run.fault == fault && run.system == system).collect();
        let mut gaps_ms: Vec<f64> = own.iter().map(|run| ms(run.gap_us)).collect();
        gaps_ms.sort_by(f64::total_cmp);
        let mut moves: Vec<u64> = own.iter().filter_map(|run| run.move_us).collect();
        moves.sort_unstable();
        (!own.is_empty()).then(|| Cell {
            move_ms: moves.get(moves.len() / 2).copied().map(ms),
            gaps_ms,
            failed: own.iter().map(|run| run.failed).sum(),
            delayed: own.iter().map(|run| run.delayed).sum(),
            lost: own.iter().map(|run| run.lost).sum(),
            two_ms: own.iter().map(|run| ms(run.two_us)).fold(0.0, f64::max),
            for_good: own.iter().filter(|run| run.for_good).count(),
        })
    }

    /// The shortest, the median and the longest gap.
    fn shortest_median_longest(&self) -> [f64; 3] {
        let gaps = &self.gaps_ms;
        [gaps[0], gaps[gaps.len() / 2], gaps[gaps.len() - 1]]
    }

    fn row(&self) -> String {
        let [shortest, median, longest] = self.shortest_median_longest();
        let two = match self.for_good {
            0 => format!("{:.0}", self.two_ms),
            some => format!("permanent, {some} of {}", self.gaps_ms.len()),
        };
        let slow = self.lost.map(|lost| format!(" | {lost}")).unwrap_or_default();
        let (failed, delayed) = (self.failed, self.delayed);
        let at_move = self.move_ms.map_or("-".into(), |ms| format!("{ms:.1}"));
        format!("{shortest:.1} | {median:.1} | {longest:.1} | {at_move} | {failed} | {delayed} | {two}{slow}")
    }
}

#[allow(clippy::cast_precision_loss)]
fn ms(micros: u64) -> f64 {
    micros as f64 / 1000.0
}

pub fn write(runs: &[Run], rounds: u32) {
    let whole = rounds == ROUNDS && runs.len() == SYSTEMS.len() * FAULTS.len() * ROUNDS as usize;
    let dir = results_directory(whole);
    let text = table(runs, rounds);
    println!("\n{text}");
    fs::write(dir.join("failover.md"), text).unwrap();
    plot(runs, &dir.join("failover.svg")).unwrap();
    println!("written to {}", dir.display());
}

fn table(runs: &[Run], rounds: u32) -> String {
    let setup = super::setup();
    let mut text = format!(
        "# Failover\n\nWritten by `make bench`: {rounds} rounds for each fault and system. A client sends 1,000 requests per second, \
         each over a new\nconnection, with a timeout of 1.5 s.\n\n{setup}\n\n\
         - *Gap*: the longest time without an answer. Without any fault, it is 1 to 2 ms.\n\
         - *At the move*: the median time without an answer before the first one of the next owner.\n\
         - *Failed*: requests without an answer, in all rounds together.\n\
         - *Delayed*: requests that were answered after more than 50 ms.\n\
         - *Slow pages lost*: of 50 pages in each round that take 300 ms, those without a complete answer.\n\
         - *Connections lost*: of 50 open connections in each round that ask every 100 ms, those that were reset or hung.\n\
         - *Two owners*: the longest time in which two hosts answered for the VIP. *Permanent*: until the fault ended.\n\n\
         ![gap by fault and system](failover.svg)\n"
    );
    for fault in super::faults() {
        writeln!(text, "\n## {}\n", fault.name).unwrap();
        let (title, line) = match fault.at_stake {
            Some(AtStake::SlowPages) => (" slow pages lost |", "---|"),
            Some(AtStake::Connections) => (" connections lost |", "---|"),
            None => ("", ""),
        };
        writeln!(
            text,
            "| | gap, ms: min | median | max | at the move | failed | delayed | two owners, ms |{title}"
        )
        .unwrap();
        writeln!(text, "|---|---|---|---|---|---|---|---|{line}").unwrap();
        for kind in &SYSTEMS {
            if let Some(cell) = Cell::of(runs, fault.name, kind.name) {
                writeln!(text, "| {} | {} |", kind.name, cell.row()).unwrap();
            }
        }
    }
    text
}

fn plot(runs: &[Run], file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let root = SVGBackend::new(file, SIZE).into_drawing_area();
    root.fill(&WHITE)?;
    let lines = FAULTS.len() * (SYSTEMS.len() + 1);
    let mut chart = ChartBuilder::on(&root)
        .caption("Longest time without an answer: minimum, median, maximum", ("sans-serif", 20))
        .margin(10)
        .x_label_area_size(40)
        .y_label_area_size(190)
        .build_cartesian_2d((1.0..10_000.0).log_scale(), 0..lines)?;
    let name = |line: &usize| match line % (SYSTEMS.len() + 1) {
        3 => FAULTS[FAULTS.len() - 1 - line / (SYSTEMS.len() + 1)].name.to_owned(),
        _ => String::new(),
    };
    chart
        .configure_mesh()
        .disable_y_mesh()
        .y_labels(lines)
        .y_label_formatter(&name)
        .x_desc("milliseconds")
        .label_style(("sans-serif", 14))
        .draw()?;
    for ((kind, color), index) in SYSTEMS.iter().zip(COLORS).zip(1..) {
        let cells = FAULTS.iter().rev().enumerate().filter_map(|(row, fault)| {
            let line = (row + 1) * (SYSTEMS.len() + 1) - index;
            Some((line, Cell::of(runs, fault.name, kind.name)?.shortest_median_longest()))
        });
        let cells: Vec<(usize, [f64; 3])> = cells.collect();
        let range = |(line, [shortest, _, longest]): &(usize, [f64; 3])| {
            PathElement::new(vec![(*shortest, *line), (*longest, *line)], color.stroke_width(3))
        };
        chart.draw_series(cells.iter().map(range))?;
        let median =
            |(line, [_, median, _]): &(usize, [f64; 3])| Circle::new((*median, *line), 4, color.filled());
        chart
            .draw_series(cells.iter().map(median))?
            .label(kind.name)
            .legend(move |(x, y)| Circle::new((x + 8, y), 4, color.filled()));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::LowerRight)
        .background_style(WHITE.mix(0.9))
        .border_style(BLACK)
        .label_font(("sans-serif", 14))
        .draw()?;
    root.present()?;
    Ok(())
}
