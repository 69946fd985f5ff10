//! Fetches command output and the newest events for the full-screen view. These need separate
//! requests, because the coordinator's updates about a rollout do not contain them.

use std::mem::replace;
use std::time::Duration;

use futures::stream::{Stream, unfold};
use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::HistoryRequest;
use liftlock_view::history::{HistoryEventView, HistoryView};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::logs::Source;
use crate::cli::screen::model::Piece;

/// How long the view pauses after each poll for events or for command output.
const PAUSE: Duration = Duration::from_secs(1);

/// The number of events that the view requests from the coordinator. It is enough to fill more than
/// one screen.
const EVENTS: u32 = 100;

/// A plan's id, and the time of the most recent progress in that plan's rollout. When this time
/// changes, the view reads the plan's new events.
pub(super) type Progress = (String, Option<Timestamp>);

/// Returns a stream of event lists. Whenever the rollout makes progress, the stream yields the
/// plan's newest events. Each list of events is in chronological order.
pub(super) fn events(
    client: Client,
    mut progress: watch::Receiver<Progress>,
) -> impl Stream<Item = Vec<HistoryEventView>> {
    progress.mark_changed();
    unfold((client, progress, Duration::ZERO), |(mut client, mut progress, pause)| async move {
        sleep(pause).await;
        loop {
            progress.changed().await.ok()?;
            let (plan_id, _) = progress.borrow_and_update().clone();
            let request = HistoryRequest { plan_id, node: String::new(), newest: EVENTS };
            if let Ok(answer) = client.history(request).await {
                let HistoryView(events) = answer.into_inner().into();
                return Some((events, (client, progress, PAUSE)));
            }
            progress.mark_changed();
            sleep(PAUSE).await;
        }
    })
}

/// Polls the output of the newest command on the selected node. When the operator selects another
/// node, that node's output is read at once.
pub(super) fn output(client: Client, node: watch::Receiver<Option<NodeName>>) -> impl Stream<Item = Piece> {
    let reader = OutputReader { client, node, last: None, pause: Duration::ZERO };
    unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) })
}

/// The position up to which the view has read a command's output: the node, the command's name, and
/// the offset in the output.
type End = (NodeName, String, u64);

struct OutputReader {
    client: Client,
    node: watch::Receiver<Option<NodeName>>,
    last: Option<End>,
    pause: Duration,
}

impl OutputReader {
    /// The next part of the output. `None` after the view was closed.
    async fn next(&mut self) -> Option<Piece> {
        let pause = replace(&mut self.pause, PAUSE);
        // Wait until the pause is over or the operator selects another node.
        let _ = timeout(pause, self.node.changed()).await;
        loop {
            let selected = self.node.borrow_and_update().clone();
            let Some(node) = selected else {
                self.node.changed().await.ok()?;
                continue;
            };
            let source = Source { client: self.client.clone(), node, step: String::new() };
            tokio::select! {
                (piece, end) = newest(source, self.last.take()) => {
                    self.last = end;
                    return Some(piece);
                }
                changed = self.node.changed() => changed.ok()?,
            }
        }
    }
}

/// Reads the output of the node's newest command, starting at the position `last`. If `last`
/// belongs to another command, reads the whole output. If reading fails, returns the error message
/// in place of the output.
async fn newest(mut source: Source, last: Option<End>) -> (Piece, Option<End>) {
    let read = read(&mut source, last).await;
    read.unwrap_or_else(|error| {
        let piece =
            Piece { node: source.node.into(), command: None, text: error.to_string(), is_first: true };
        (piece, None)
    })
}

async fn read(source: &mut Source, last: Option<End>) -> Result<(Piece, Option<End>), CliError> {
    let node = source.node.clone();
    let Some(command) = source.commands().await?.commands.pop() else {
        let piece = Piece { node: node.into(), command: None, text: String::new(), is_first: true };
        return Ok((piece, None));
    };
    let last = last.filter(|(of, name, _)| (of, name) == (&node, &command.name));
    let mut offset = last.map_or(0, |(.., offset)| offset);
    let is_first = offset == 0;
    let mut text = String::new();
    while let Some(page) = source.page(&command.name, &mut offset).await? {
        text.push_str(&page);
    }
    let end = (node.clone(), command.name.clone(), offset);
    Ok((Piece { node: node.into(), command: Some(command), text, is_first }, Some(end)))
}
