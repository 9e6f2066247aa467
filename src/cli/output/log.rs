//! The daemon's log, on standard error. `RUST_LOG` selects what is logged.
//!
//! Lines go through a bounded queue. If the reader of standard error hangs, lines are lost, but adverts are not delayed.

use std::fmt;
use std::io::IsTerminal;
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{FmtSpan, Format, Full, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

/// Maximum number of lines that wait to be written: a few for each VIP, because all VIPs can move at once. Their memory is
/// allocated at the start.
const MAX_QUEUED_LINES: usize = 4096;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    #[default]
    Text,
    /// One object per line.
    Json,
}

/// Starts the log. Dropping the returned guard writes the lines that are still queued.
pub(crate) fn start(format: LogFormat) -> WorkerGuard {
    let (writer, guard) = queue(std::io::stderr());
    tracing_subscriber::registry().with(log_layer(format, writer).with_filter(filter())).init();
    guard
}

/// Like [`start`], but each line goes to `sink` in one call, and begins with its level, such as `<4>`.
pub(crate) fn start_with_levels(sink: impl std::io::Write + Send + 'static) -> WorkerGuard {
    let (writer, guard) = queue(sink);
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(false)
        .event_format(SystemdFormat(message_only()));
    tracing_subscriber::registry().with(layer.with_filter(filter())).init();
    guard
}

fn queue(sink: impl std::io::Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    NonBlockingBuilder::default().buffered_lines_limit(MAX_QUEUED_LINES).finish(sink)
}

fn filter() -> Targets {
    std::env::var("RUST_LOG").ok().and_then(|text| text.parse().ok()).unwrap_or_else(|| {
        let quiet = [
            ("quinn", LevelFilter::WARN),
            ("quinn_proto", LevelFilter::WARN),
            ("chitchat", LevelFilter::ERROR),
        ];
        Targets::new().with_default(LevelFilter::INFO).with_targets(quiet)
    })
}

fn log_layer<S>(format: LogFormat, writer: NonBlocking) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    // With RUST_LOG=debug, the end of each span shows how long that step of a failover took.
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_target(false)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(std::io::stderr().is_terminal());
    match (format, std::env::var_os("JOURNAL_STREAM")) {
        (LogFormat::Json, Some(stream)) if is_stderr(&stream) => {
            layer.json().flatten_event(true).map_event_format(SystemdFormat).boxed()
        }
        (LogFormat::Json, _) => layer.json().flatten_event(true).boxed(),
        (LogFormat::Text, None) => layer.boxed(),
        (LogFormat::Text, Some(_)) => layer.event_format(SystemdFormat(message_only())).boxed(),
    }
}

/// Whether standard error is this stream to the journal, given as `DEVICE:INODE`. A child process inherits the variable even
/// if its output is redirected: systemd.exec(5).
fn is_stderr(stream: &std::ffi::OsStr) -> bool {
    rustix::fs::fstat(std::io::stderr())
        .is_ok_and(|file| *stream == *format!("{}:{}", file.st_dev, file.st_ino))
}

/// Lines without time and level, because systemd's journal adds both.
fn message_only() -> Format<Full, ()> {
    Format::default().without_time().with_level(false).with_target(false)
}

/// Lines for systemd's journal. They begin with their level, such as `<4>` for a warning: sd-daemon(3).
struct SystemdFormat<F>(F);

impl<S, N, F> FormatEvent<S, N> for SystemdFormat<F>
where
    F: FormatEvent<S, N>,
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let level = match *event.metadata().level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        write!(writer, "<{level}>")?;
        self.0.format_event(context, writer, event)
    }
}
