//! Remembers the last run of `nginx -T` that has passed. With thousands of certificates, each one takes seconds, and a push would need
//! three on each host: of the old files, of the new ones, and for the check after the reload.

use super::conf::{self, NginxInfo};
use super::{READ_TIMEOUT, last_change};
use crate::io::locked;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// With the command that starts nginx.
static LAST: Mutex<Option<(Vec<String>, Reading)>> = Mutex::new(None);
/// The daemon has told nginx to load those files, and no check has noticed that yet.
static IS_LOADING: AtomicBool = AtomicBool::new(false);

/// Files that have passed nginx's test.
#[derive(Debug, Clone)]
pub(crate) struct Reading {
    pub info: NginxInfo,
    pub began: SystemTime,
    pub took: Duration,
}

pub(super) async fn read(command: &[String]) -> Result<Reading, conf::Error> {
    let (began, start) = (SystemTime::now(), Instant::now());
    let result = conf::find(command, READ_TIMEOUT).await;
    let result = result.map(|info| Reading { info, began, took: start.elapsed() });
    *locked(&LAST) = result.as_ref().ok().map(|reading| (command.to_vec(), reading.clone()));
    result
}

/// The last reading, unless a file of it has changed since. The files may now fail for another reason, such as a name server.
pub(super) async fn recall(command: &[String]) -> Option<Reading> {
    let (_, last) = locked(&LAST).clone().filter(|(known, _)| known == command)?;
    let is_current = |last: &Reading| last_change(&last.info.outline).is_some_and(|at| at < last.began);
    spawn_blocking(move || Some(last).filter(is_current)).await.ok()?
}

pub(super) fn set_loading(is_loading: bool) {
    IS_LOADING.store(is_loading, Ordering::Relaxed);
}

/// Like [`read`], but a reload by the daemon has had its test already.
pub(super) async fn after_reload(command: &[String]) -> Result<Reading, conf::Error> {
    if IS_LOADING.swap(false, Ordering::Relaxed)
        && let Some(last) = recall(command).await
    {
        return Ok(last);
    }
    read(command).await
}
