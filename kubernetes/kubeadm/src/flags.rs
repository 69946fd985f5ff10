//! Parses the flags of etcd and of Kubernetes' components.

use std::ops::Range;

use crate::kubeadm_config::normalize_flag_name;

/// One flag of a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flag<'a> {
    /// The name without leading dashes.
    pub name: String,
    /// The value of `--name=value` or `--name value`.
    pub value: Option<&'a str>,
    /// The positions of the flag's one or two words in the command.
    pub words: Range<usize>,
}

/// The flags in a command, in order. One dash counts like two, because etcd accepts both.
pub fn parse(command: &[String]) -> impl Iterator<Item = Flag<'_>> {
    let is_flag =
        |word: &str| word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic);
    let mut words = command.iter().map(String::as_str).enumerate().peekable();
    std::iter::from_fn(move || {
        let (at, flag) = words.find(|(_, word)| is_flag(word))?;
        let flag = flag.trim_start_matches('-');
        let (name, value, last) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value), at),
            None => match words.next_if(|(_, next)| !is_flag(next)) {
                Some((last, value)) => (flag, Some(value), last),
                None => (flag, None, at),
            },
        };
        Some(Flag { name: normalize_flag_name(name), value, words: at..last + 1 })
    })
}

/// The command without the flags for which `is_dropped` is true.
pub fn without(command: &[String], is_dropped: impl Fn(&Flag<'_>) -> bool) -> Vec<String> {
    let dropped: Vec<usize> = parse(command).filter(is_dropped).flat_map(|flag| flag.words).collect();
    command.iter().enumerate().filter(|(at, _)| !dropped.contains(at)).map(|(_, word)| word.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_flag_takes_its_value_along() {
        let command = ["etcd", "--a", "1", "-b=2", "--c", "--a_b", "-1", "--a=3"].map(str::to_owned);
        assert_eq!(without(&command, |flag| flag.name == "a"), ["etcd", "-b=2", "--c", "--a_b", "-1"]);
        assert_eq!(without(&command, |flag| flag.name != "a"), ["etcd", "--a", "1", "--a=3"]);
    }
}
