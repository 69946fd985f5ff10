//! Makes the command with which the operator goes on, from the words of this one.

use liftlock_view::restoration::quoted;

/// The options that only `check` has, and whether each takes a value.
const ONLY_OF_CHECK: [(&str, bool); 3] = [("--kubeconfig", true), ("--context", true), ("--details", false)];

/// What to do instead of `--accept`, which cannot be combined with a document.
pub(super) const ACCEPT_IN_DOCUMENT: &str =
    "A document takes no --accept. List the gate in its field `spec.policy.accepted` instead.";

/// This command's arguments.
pub(super) fn words() -> Vec<String> {
    std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect()
}

/// The same command with more options. It asks before it starts anything, because the operator has not
/// seen the plan with these options yet.
pub(super) fn again(words: &[String], options: &[String]) -> String {
    let (before, after) = words.split_at(words.iter().position(|word| word == "--").unwrap_or(words.len()));
    let all = before.iter().chain(options).chain(after);
    line(all.map(String::as_str).filter(|word| !matches!(*word, "--yes" | "-y")))
}

/// The upgrade that was checked.
pub(super) fn apply(words: &[String]) -> String {
    let (mut kept, mut words, mut verb) = (Vec::new(), words.iter().map(String::as_str), Some("apply"));
    while let Some(word) = words.next() {
        match ONLY_OF_CHECK.iter().find(|(name, _)| word.split('=').next() == Some(name)) {
            Some((name, true)) if word == *name => drop(words.next()),
            Some(_) => {}
            None => kept.push(verb.take_if(|_| word == "check").unwrap_or(word)),
        }
    }
    line(kept.into_iter())
}

fn line<'a>(words: impl Iterator<Item = &'a str>) -> String {
    ["liftlock"].into_iter().chain(words).map(quoted).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_command_keeps_the_policy_and_can_be_pasted() {
        let words = ["check", "1.36", "--kubeconfig", "my file", "--context=a", "--details", "--canary", "1"]
            .map(String::from);
        assert_eq!(apply(&words), "liftlock apply 1.36 --canary 1");
        assert_eq!(
            again(&words[..4], &["--accept".to_owned(), "a,b".to_owned()]),
            "liftlock check 1.36 --kubeconfig 'my file' --accept a,b"
        );
        assert_eq!(again(&["apply", "-y", "1.36", "--yes"].map(String::from), &[]), "liftlock apply 1.36");
        let ended = ["plan", "--", "1.36"].map(String::from);
        assert_eq!(again(&ended, &["--more".to_owned()]), "liftlock plan --more -- 1.36");
    }
}
