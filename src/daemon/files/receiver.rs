//! One host's side of a push.

use super::SharedFiles;
use super::install::{self, Failure, Installation};
use crate::io::checks::nginx::sites_of;
use crate::io::files::channel::{self, Channel, Message};
use crate::io::files::store::Purpose;
use crate::io::files::tree::Contents;
use haclusterd_proto::key::PublicKey;
use std::time::Duration;
use tokio::time::timeout;

/// How long a push waits for the end of another one, on its own host and on the others. Two hosts that push at once wait for
/// each other, so the second time is short.
const TURN_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(5));

#[derive(Clone, Copy)]
pub(super) enum Pusher<'a> {
    /// This host, which pushes its present files.
    Edits,
    /// This host, which pushes an earlier version.
    Undo,
    /// The host with this name and key.
    Other(&'a str, &'a PublicKey),
}

/// Answers [`Message::Begin`] and all that follows.
pub(super) async fn serve(
    files: &SharedFiles,
    channel: &mut Channel,
    pusher: Pusher<'_>,
) -> Result<(), Failure> {
    let limit = if matches!(pusher, Pusher::Other(..)) { TURN_TIMEOUTS.1 } else { TURN_TIMEOUTS.0 };
    let busy = |_| format!("{} is busy with another push: try again", files.node.name);
    let _turn = timeout(limit, files.turn.lock()).await.map_err(busy)?;

    let result = converse(files, channel, pusher).await;
    if let Err(why) = files.publish().await {
        tracing::warn!("{why}");
    }
    files.compare_soon();
    result
}

async fn converse(files: &SharedFiles, channel: &mut Channel, pusher: Pusher<'_>) -> Result<(), Failure> {
    files.recover().await?;
    let versions = files.publish().await?;
    let nginx = files.nginx();
    nginx.find().await?;
    let is_new = versions.is_empty();
    let own_sites = nginx.test().await.map(|tested| sites_of(&tested.info).into_keys().collect::<std::collections::BTreeSet<_>>());

    let (trees, overwrite) = match channel.ask(&Message::Ready { versions, sites: own_sites.clone() }).await?
    {
        Message::Offer { trees, overwrite } => (trees, overwrite),
        other => return Err(other.into_refusal().into()),
    };
    let purpose = match pusher {
        Pusher::Edits => Purpose::Own,
        Pusher::Undo | Pusher::Other(..) if overwrite => Purpose::Overwrite,
        Pusher::Undo | Pusher::Other(..) => Purpose::Install,
    };
    let present = install::check(files, &trees, purpose).await?;
    let mut contents: Contents = present.into_iter().flat_map(|tree| tree.contents).collect();

    let mut sites = match channel.ask(&Message::Wants(channel::wanted(&trees, &contents))).await? {
        Message::Install { sites } => sites,
        other => return Err(other.into_refusal().into()),
    };
    if let (Some(sites), Ok(own), false) = (&mut sites, &own_sites, purpose == Purpose::Own) {
        // The default server has answered for all others, and a new host only had that of its package.
        sites.retain(|site| own.contains(site) && !(is_new && site.starts_with("*:")));
    }
    channel.receive_contents(&trees, &mut contents).await?;
    // The earlier hosts may have taken minutes.
    let name = if let Pusher::Other(name, key) = pusher {
        files.trusted_name(key).map(|_| name)?
    } else {
        &files.node.name
    };

    let mut installation = Installation::new(files, trees, &contents, purpose).await?;
    let event = format!("{name} pushed {}", installation.describe());
    let result = match installation.run(sites.as_ref()).await {
        Ok(text) => {
            if installation.changes_files() {
                files.node.events.note(false, &format!("{event}: {text}"));
            }

            // If the pusher dies now, this host keeps the version, and the others catch up.
            match channel.ask(&Message::Done(text)).await {
                Ok(Message::Undo) => undo(files, channel, &installation, name).await,
                _ => Ok(()),
            }
        }
        Err(mut failure) => {
            files.node.events.note(true, &format!("{event}: {}", failure.text()));
            Err(failure)
        }
    };
    installation.finish().await;
    result
}

async fn undo(
    files: &SharedFiles,
    channel: &mut Channel,
    installation: &Installation,
    pusher: &str,
) -> Result<(), Failure> {
    installation.undo().await?;
    files
        .node
        .events
        .note(true, &format!("{pusher} took its push back, because it has failed on another host"));
    channel.send(&Message::Done("restored".into())).await;
    Ok(())
}
