//! Fetches the output of commands from a node's agent. The agent splits a long output into several
//! answers.

use liftlock_proto::v1::{OutputText, ReadOutput};

use crate::logs::{CommandView, LogsView};

/// Fetches the output of each command in `view` from the node's agent, and appends it to the
/// command's field `output`. A command whose `output` is `None` is skipped. The callback `ask`
/// sends a question to the agent.
///
/// If `last` is 0, the function fetches the whole output. Otherwise it fetches about `last` bytes
/// from the end of each output.
///
/// # Errors
///
/// Returns the first error that `ask` returns.
pub async fn read<E, F>(view: &mut LogsView, last: usize, ask: impl Fn(ReadOutput) -> F) -> Result<(), E>
where
    F: Future<Output = Result<OutputText, E>>,
{
    for CommandView { name, output, .. } in &mut view.commands {
        let Some(output) = output else { continue };
        let mut offset = 0;
        loop {
            let last_bytes = u64::try_from(last).unwrap_or_default();
            let wanted = ReadOutput { command: name.clone(), offset, last: last_bytes };
            let OutputText { text, next } = ask(wanted).await?;
            if text.is_empty() {
                break;
            }
            output.push_str(&text);
            offset = next;
            // Older agents ignore the size limit `last` and send the whole output. So shorten the
            // output here too.
            if last > 0 && output.len() > 2 * last {
                let from = output.len() - last_lines(output, last).len();
                output.drain(..from);
            }
        }
    }
    Ok(())
}

/// Returns the last lines of a text, as many as fit into `most` bytes.
pub fn last_lines(text: &str, most: usize) -> &str {
    let cut = text.len().saturating_sub(most);
    if cut == 0 {
        return text;
    }
    let end = text.bytes().enumerate().skip(cut - 1).find(|(_, byte)| *byte == b'\n');
    end.and_then(|(position, _)| text.get(position + 1..)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use liftlock_proto::v1::{CommandEntry, Commands};

    use super::*;

    #[test]
    fn long_output_is_shortened_to_its_last_complete_lines() {
        assert_eq!(last_lines("one\ntwo\n", 8), "one\ntwo\n");
        assert_eq!(last_lines("one\ntwo\n", 4), "two\n");
        assert_eq!(last_lines("one\ntwö\n", 4), "");
        assert_eq!(last_lines("one\ntwo\nthree", 6), "three");
    }

    /// Asks a fake agent for the end of a command's output, at most `last` bytes. The output has
    /// 100 lines. Like an older agent, the fake agent ignores the limit and sends all of them.
    async fn output(last: usize) -> String {
        let commands = Commands { commands: vec![CommandEntry::default()], fencing_token: 0 };
        let mut view = LogsView::new(&"w1".parse().unwrap(), commands, false);
        let line = |ReadOutput { offset, .. }| {
            let text = if offset < 100 { format!("line {offset}\n") } else { String::new() };
            ready(Ok::<_, String>(OutputText { text, next: offset + 1 }))
        };
        read(&mut view, last, line).await.unwrap();
        view.commands.remove(0).output.unwrap()
    }

    #[tokio::test]
    async fn command_output_can_be_limited_to_its_last_lines() {
        let (whole, end) = (output(0).await, output(50).await);
        assert!(whole.starts_with("line 0\n") && whole.ends_with("line 99\n"), "{whole}");
        assert!(end.len() <= 100 && end.ends_with("line 98\nline 99\n"), "{end}");
    }
}
