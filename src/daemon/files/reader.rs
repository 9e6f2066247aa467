//! Lets a trusted host read this one's files, and compares them for `files diff`.

use super::{SharedFiles, blocking};
use crate::io::files::channel::{self, Channel, Message, Outline};
use crate::io::files::tree::{Contents, Tree};
use crate::io::files::{diff, disk, store};
use crate::io::locked;
use std::path::PathBuf;

/// Answers the first message of a conversation that changes nothing here.
pub(super) async fn serve(
    files: &SharedFiles,
    channel: &mut Channel,
    request: Message,
) -> Result<(), String> {
    let published = locked(&files.published).clone();
    let (paths, from_disk) = match request {
        Message::Heads => {
            let heads =
                published.into_iter().filter_map(|(path, it)| Some((path, (it.number, it.id()?.clone()))));
            channel.send(&Message::HeadsAre(heads.collect())).await;
            return Ok(());
        }
        Message::Fetch { paths, from_disk } => (paths, from_disk),
        other => return Err(other.into_refusal()),
    };

    files.check_paths(&paths)?;
    let state_dir = files.node.state_dir.clone();
    let (trees, contents) = blocking(move || {
        let (mut trees, mut contents) = (Vec::new(), Contents::new());
        for path in paths {
            let version = if from_disk { None } else { published.get(&path).cloned() };
            let tree =
                if from_disk { disk::read(&path)? } else { store::tree_of(&state_dir, version.as_ref())? };
            contents.extend(tree.contents);
            trees.push(Outline { path, version, list: tree.list });
        }
        Ok((trees, contents))
    })
    .await?;

    match channel.ask(&Message::Trees(trees)).await? {
        Message::Wants(wanted) => channel.send_contents(&wanted, &contents).await,
        other => Err(other.into_refusal()),
    }
}

/// Asks another host for the lists of these paths.
pub(super) async fn fetch_lists(
    channel: &mut Channel,
    paths: &[PathBuf],
    from_disk: bool,
) -> Result<Vec<Outline>, String> {
    match channel.ask(&Message::Fetch { paths: paths.iter().cloned().collect(), from_disk }).await? {
        Message::Trees(trees) if trees.iter().all(|it| paths.contains(&it.path)) => Ok(trees),
        other => Err(other.into_refusal()),
    }
}

/// Then asks for those contents of the trees that the `present` files lack. Returns all.
pub(super) async fn fetch_contents(
    channel: &mut Channel,
    trees: &[Outline],
    present: &[Tree],
) -> Result<Contents, String> {
    let mut contents: Contents = present.iter().flat_map(|tree| tree.contents.clone()).collect();
    channel.send(&Message::Wants(channel::wanted(trees, &contents))).await;
    channel.receive_contents(trees, &mut contents).await?;
    Ok(contents)
}

/// How this host's files differ from those of another one. `None`: from the last push.
pub(super) async fn diff(files: &SharedFiles, other: Option<String>) -> Result<String, String> {
    let (paths, state_dir) = (files.files()?.paths, files.node.state_dir.clone());
    let to_read = paths.clone();
    let present: Vec<Tree> = blocking(move || to_read.iter().map(|path| disk::read(path)).collect()).await?;

    let mut theirs = Vec::new();
    if let Some(name) = other.as_ref().filter(|name| **name != files.node.name) {
        let node = files.node.document.newest().document.named(name).map(|member| member.node());
        let node = node.ok_or_else(|| format!("there is no member {name}; see `haclusterd members`"))?;
        let mut channel = files.open(node, name).await?;
        let trees = fetch_lists(&mut channel, &paths, true).await.map_err(|why| format!("{name}: {why}"))?;
        let contents = fetch_contents(&mut channel, &trees, &present).await?;
        for Outline { path, list, .. } in trees {
            theirs.push((path, Tree::new(list, &contents)?));
        }
    }

    let own_name = files.node.name.clone();
    blocking(move || {
        let (mut text, versions) = (String::new(), store::versions(&state_dir)?);
        for (path, new) in paths.iter().zip(&present) {
            let (old, place) = match theirs.iter().find(|it| it.0 == *path).zip(other.as_deref()) {
                Some(((_, tree), name)) => (tree.clone(), name),
                None => (store::tree_of(&state_dir, versions.get(path))?, "last push"),
            };
            diff::append(&mut text, path, [(&old, place), (new, &own_name)]);
        }
        Ok(text)
    })
    .await
}
