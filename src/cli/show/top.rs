//! `haclusterd top`: a live view of the cluster in the terminal. It shows the tables of `status` and `members`.

use super::{explain, history, members, simulate, status};
use crate::cli::output::human;
use crate::cli::output::table::{Tone, plain, printable};
use crate::cli::{ask, fail};
use crate::io::api::control;
use haclusterd_proto::control::{NodeCommand, Request, Response, Snapshot};
use haclusterd_proto::history::{Outage, OwnerChange};
use jiff::tz::TimeZone;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Block, Borders, Paragraph, Row, Table, TableState, Wrap};
use ratatui::{DefaultTerminal, Frame};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const KEYS: &str = "↑↓ select  Tab switch  m move  a auto  s standby  e explain  h history  q quit";

#[derive(Debug, Clone, Default, PartialEq)]
enum Mode {
    /// The arrow keys select a VIP.
    #[default]
    Vips,
    /// They select a node.
    Nodes,
    /// They select the node to which the VIP with this name must move.
    Move(String),
    /// The request is sent if the next key is `y`.
    Confirm(Request),
}

/// What the last part of the screen shows.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Details {
    /// The last moves, and below them this node's events.
    Events,
    /// Of the selected VIP.
    Explanation,
    History,
}

struct View {
    snapshot: Snapshot,
    /// Why the snapshot is out of date. `None`: it is not.
    error: Option<String>,
    mode: Mode,
    /// Positions of the selected VIP and node.
    vip: usize,
    node: usize,
    details: Details,
    /// The history of owners, the oldest change first.
    moves: Vec<OwnerChange>,
    outages: Vec<Outage>,
    /// The result of the last command.
    result: String,
}

pub(in crate::cli) fn run(socket: &Path) -> u8 {
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return fail(&"top needs a terminal; without one, use `haclusterd status --watch`");
    }
    let view = match ask::snapshot(socket, None) {
        Ok(snapshot) => View::new(snapshot),
        Err(code) => return code,
    };
    let result = ratatui::try_init().and_then(|terminal| view.run(terminal, socket));
    ratatui::restore();
    result.map_or_else(|error| fail(&error), |()| 0)
}

impl View {
    fn new(snapshot: Snapshot) -> View {
        View {
            snapshot,
            error: None,
            mode: Mode::Vips,
            vip: 0,
            node: 0,
            details: Details::Events,
            moves: Vec::new(),
            outages: Vec::new(),
            result: String::new(),
        }
    }

    fn run(mut self, mut terminal: DefaultTerminal, socket: &Path) -> io::Result<()> {
        loop {
            if let Ok(Response::Owners(moves)) = control::ask(socket, &Request::Owners, REFRESH_INTERVAL) {
                self.moves = moves;
                self.outages = history::outages(socket, REFRESH_INTERVAL);
            }
            if self.details == Details::Explanation
                && let Some(vip) = self.snapshot.vips.get_mut(self.vip)
            {
                *vip = explain::with_ranking(vip, socket, REFRESH_INTERVAL);
            }
            terminal.draw(|frame| self.draw(frame))?;
            if event::poll(REFRESH_INTERVAL)?
                && let Event::Key(key) = event::read()?
            {
                if key.code == KeyCode::Char('q')
                    || (key.code, key.modifiers) == (KeyCode::Char('c'), KeyModifiers::CONTROL)
                {
                    return Ok(());
                }
                self.result = match self
                    .press(key.code)
                    .map(|request| control::ask(socket, &request, ask::CHANGE_TIMEOUT))
                {
                    Some(Ok(Response::Done(text) | Response::Error(text))) => text,
                    Some(Err(error)) => error.to_string(),
                    _ => String::new(),
                };
                if let Mode::Confirm(Request::On { node, request }) = &self.mode
                    && matches!(**request, Request::Node(NodeCommand::Standby { on: true, .. }))
                {
                    self.result = simulate::outage_without(node, socket).unwrap_or_default();
                }
            }
            let refreshed =
                control::snapshot(socket, REFRESH_INTERVAL).map(|snapshot| self.snapshot = snapshot);
            self.error = refreshed.err().map(|error| error.to_string());
            self.select(0);
        }
    }

    /// Moves the selection by this number of rows, and keeps it within the tables.
    fn select(&mut self, rows: isize) {
        let selected = if self.mode == Mode::Vips { &mut self.vip } else { &mut self.node };
        *selected = selected.saturating_add_signed(rows);
        self.vip = self.vip.min(self.snapshot.vips.len().saturating_sub(1));
        self.node = self.node.min(self.snapshot.members.len().saturating_sub(1));
    }

    fn toggle(&mut self, details: Details) {
        self.details = if self.details == details { Details::Events } else { details };
    }

    /// Handles a key. Returns the request that the operator has confirmed with it.
    fn press(&mut self, key: KeyCode) -> Option<Request> {
        let (vip, node) = (self.snapshot.vips.get(self.vip), self.snapshot.members.get(self.node)?);
        let move_to = |vip, to| Request::Node(NodeCommand::Move { vip, to, for_s: None });
        match (self.mode.clone(), key) {
            (Mode::Confirm(request), _) => {
                self.mode = Mode::Vips;
                return (key == KeyCode::Char('y')).then_some(request);
            }
            (_, KeyCode::Up | KeyCode::Char('k')) => self.select(-1),
            (_, KeyCode::Down | KeyCode::Char('j')) => self.select(1),
            (Mode::Move(vip), KeyCode::Enter) => {
                self.mode = Mode::Confirm(move_to(vip, Some(node.name.clone())))
            }
            (Mode::Vips, KeyCode::Tab) => self.mode = Mode::Nodes,
            (_, KeyCode::Tab) => self.mode = Mode::Vips,
            (_, KeyCode::Esc) => {
                self.mode = Mode::Vips;
                self.details = Details::Events;
            }
            (_, KeyCode::Char('e')) => self.toggle(Details::Explanation),
            (_, KeyCode::Char('h')) => self.toggle(Details::History),
            (_, KeyCode::Char('a')) => self.mode = Mode::Confirm(move_to(vip?.name.clone(), None)),
            (mode, KeyCode::Char('m')) => {
                let vip = vip?;
                let next = self
                    .snapshot
                    .members
                    .iter()
                    .position(|member| Some(&member.name) == vip.next_owner.as_ref());
                self.node = next.filter(|_| mode == Mode::Vips).unwrap_or(self.node);
                self.mode = Mode::Move(vip.name.clone());
            }
            (_, KeyCode::Char('s')) => {
                let standby = NodeCommand::Standby { on: !node.standby, force: false };
                self.mode = Mode::Confirm(ask::on(Some(&node.name), Request::Node(standby)));
            }
            _ => {}
        }
        None
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let (snapshot, area) = (&self.snapshot, frame.area());
        let (health, footer) = (self.health(), self.footer());
        let height =
            |lines: usize| Constraint::Length(u16::try_from(lines).unwrap_or(u16::MAX).min(area.height / 3));
        let wrapped = |text: &Text<'_>| {
            height(text.iter().map(|line| line.width() / usize::from(area.width.max(1)) + 1).sum())
        };
        let heights = [
            wrapped(&health),
            height(snapshot.vips.len() + 2),
            height(snapshot.members.len() + 2),
            Constraint::Fill(1),
            wrapped(&footer),
        ];
        let [top, vips, nodes, details, bottom] = Layout::vertical(heights).areas(area);
        frame.render_widget(Paragraph::new(health).wrap(Wrap { trim: false }), top);
        draw_table(
            frame,
            vips,
            "VIPs",
            &plain(&status::vips(snapshot, false)),
            (self.vip, self.mode == Mode::Vips),
        );
        draw_table(
            frame,
            nodes,
            "Nodes",
            &plain(&members::render(snapshot, false)),
            (self.node, self.mode != Mode::Vips),
        );
        self.draw_details(frame, details);
        frame.render_widget(Paragraph::new(footer).wrap(Wrap { trim: false }), bottom);
    }

    fn draw_details(&self, frame: &mut Frame<'_>, area: Rect) {
        let snapshot = &self.snapshot;
        let paragraph =
            |title, text: String| Paragraph::new(text).wrap(Wrap { trim: false }).block(section(title));
        if let Some(vip) = snapshot.vips.get(self.vip).filter(|_| self.details == Details::Explanation) {
            return frame
                .render_widget(paragraph("Explanation", plain(&explain::render(vip, snapshot))), area);
        }
        let room = if self.details == Details::History { area.height } else { area.height / 2 };
        let entries = history::entries(&self.moves, &self.outages);
        let (newest, zone) = (entries.iter().rev().take(room.into()), TimeZone::system());
        let (text, height) = if self.details == Details::History {
            (history::render(newest, false, &zone), room)
        } else {
            let text = history::render_briefly(newest, &zone);
            let width = usize::from(area.width.max(1));
            let lines: usize = text.lines().map(|line| line.chars().count().div_ceil(width)).sum();
            (text, u16::try_from(lines + 1).unwrap_or(room).min(room))
        };
        let [moves, rest] = Layout::vertical([Constraint::Length(height), Constraint::Fill(1)]).areas(area);
        frame.render_widget(paragraph("History", text), moves);
        let event = |event: &haclusterd_proto::control::Event| {
            format!("{:>5}  {}\n", human::duration(event.age_ms), printable(&event.text))
        };
        frame.render_widget(
            paragraph("Events of this node", snapshot.events.iter().map(event).collect()),
            rest,
        );
    }

    fn health(&self) -> Text<'static> {
        if let Some(error) = &self.error {
            return Text::from(format!("UNKNOWN  {error}")).red().bold();
        }
        let health = self.snapshot.summary();
        let color = match status::tone(health.state) {
            Tone::Bad => Color::Red,
            Tone::Warn => Color::Yellow,
            Tone::Good | Tone::Plain => Color::Green,
        };
        let mut text = Text::from(plain(&status::headline(&health)) + &status::problems(&health, false));
        text.lines[0].style = Style::new().fg(color).bold();
        text
    }

    fn footer(&self) -> Text<'static> {
        let keys = match &self.mode {
            Mode::Move(vip) => format!("Move {vip} to which node?  ↑↓ select  Enter continue  Esc cancel"),
            Mode::Confirm(request) => {
                format!("Run `haclusterd {}`? [y/N]", request.command().unwrap_or_default())
            }
            Mode::Vips | Mode::Nodes => KEYS.into(),
        };
        Text::from(vec![Line::from(printable(&self.result)).bold(), Line::from(keys).reversed()])
    }
}

fn section(title: &str) -> Block<'static> {
    Block::new().borders(Borders::TOP).title(format!("─ {title} "))
}

/// Draws a table whose first line is its header. It scrolls to the selected row.
fn draw_table(
    frame: &mut Frame<'_>,
    area: Rect,
    title: &str,
    table: &str,
    (selected, has_focus): (usize, bool),
) {
    let mut rows = table.lines().map(|line| Row::new([line]));
    let header = rows.next().unwrap_or_default().bold();
    let table =
        Table::new(rows, [Constraint::Fill(1)]).header(header).block(section(title)).highlight_symbol("> ");
    let table = table.row_highlight_style(if has_focus { Style::new().reversed() } else { Style::new() });
    frame.render_stateful_widget(table, area, &mut TableState::new().with_selected(selected));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample;
    use KeyCode::{Char, Down, Enter, Tab};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    #[test]
    fn commands_are_only_sent_after_a_confirmation() {
        let command = |keys: &[KeyCode]| {
            let mut view = View::new(sample::three_nodes());
            keys.iter().find_map(|key| view.press(*key))?.command()
        };
        assert_eq!(command(&[Char('m'), Enter, Char('y')]).unwrap(), "move web lb2");
        assert_eq!(command(&[Tab, Down, Down, Down, Char('s'), Char('y')]).unwrap(), "standby lb3");
        assert_eq!(command(&[Char('s'), Enter, Char('y')]), None);
    }

    #[test]
    fn small_terminal_shows_all_parts() {
        let screen = |width, height| {
            let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
            let view = View { moves: sample::moves(), ..View::new(sample::lb3_failed()) };
            terminal.draw(|frame| view.draw(frame)).unwrap();
            terminal.backend().to_string()
        };
        let text = screen(80, 24);
        for part in [
            "DEGRADED",
            "> web",
            "10.0.0.13:7946  failed",
            "lb1 stopped answering",
            "41s  lb3 failed",
            "q quit",
        ] {
            assert!(text.contains(part), "{text}");
        }
        let cause = &sample::moves().pop().unwrap().cause;
        assert!(cause.split(' ').all(|word| text.contains(word)), "{cause} is not in\n{text}");
        screen(1, 1);
    }
}
