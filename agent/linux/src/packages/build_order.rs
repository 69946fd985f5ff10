//! Compares the versions of two package builds in the same way as the package manager. For example,
//! `1.30.4-1.10` is newer than `1.30.4-1.9`.
//!
//! dpkg sorts versions as the Debian Policy specifies (section 5.6.12). rpm sorts them with its
//! function `rpmvercmp`.

use std::cmp::Ordering;

use liftlock_proto::packages::PackageFormat;

/// Compares two versions of a package. Always returns `Equal` for programs that were installed
/// without a package, because they have no build numbers.
pub(super) fn compare(format: PackageFormat, one: &str, other: &str) -> Ordering {
    let part = match format {
        PackageFormat::Deb => dpkgs_part,
        PackageFormat::Rpm => rpms_part,
        PackageFormat::Program => return Ordering::Equal,
    };
    let parts = split(one).into_iter().zip(split(other));
    parts.map(|(one, other)| part(one, other)).fold(Ordering::Equal, Ordering::then)
}

/// Splits a version with the form `[epoch:]version[-revision]`. The epoch is 0 by default.
fn split(version: &str) -> [&str; 3] {
    let (epoch, rest) = version.split_once(':').unwrap_or(("0", version));
    let (version, revision) = rest.rsplit_once('-').unwrap_or((rest, ""));
    [epoch, version, revision]
}

fn dpkgs_part(mut one: &str, mut other: &str) -> Ordering {
    while !(one.is_empty() && other.is_empty()) {
        let ((of_one, rest_of_one), (of_other, rest_of_other)) = (dpkgs_next(one), dpkgs_next(other));
        if of_one != of_other {
            return of_one.cmp(&of_other);
        }
        (one, other) = (rest_of_one, rest_of_other);
    }
    Ordering::Equal
}

/// Splits a Debian version into three parts: the text before its first number, that number, and the
/// rest.
///
/// The text before the number is returned as a list of sort keys. The list has one key for each
/// character, followed by an end marker. The keys follow dpkg's order: a tilde comes first, then
/// the end marker, then letters, then all other characters.
fn dpkgs_next(text: &str) -> ((Vec<i64>, Number<'_>), &str) {
    let weight = |letter| match letter {
        '~' => -1,
        letter if char::is_ascii_alphabetic(&letter) => i64::from(u32::from(letter)),
        letter => i64::from(u32::from(letter)) + 256,
    };
    let (letters, rest) = leading(text, |letter| !letter.is_ascii_digit());
    let (digits, rest) = leading(rest, |letter| letter.is_ascii_digit());
    ((letters.chars().map(weight).chain([0]).collect(), Number::of(digits)), rest)
}

fn rpms_part(mut one: &str, mut other: &str) -> Ordering {
    loop {
        let ((of_one, rest_of_one), (of_other, rest_of_other)) = (rpms_next(one), rpms_next(other));
        if of_one != of_other || of_one == Segment::End {
            return of_one.cmp(&of_other);
        }
        (one, other) = (rest_of_one, rest_of_other);
    }
}

/// A segment of a version, as rpm compares it. The variants are sorted as rpm sorts them.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Segment<'a> {
    /// A tilde. A suffix that starts with a tilde makes a version lower: `1.0~rc1 < 1.0`.
    Tilde,
    End,
    /// A caret. A version with a caret suffix sorts after the plain version, and before a version
    /// with a dot suffix: `1.0 < 1.0^1 < 1.0.1`.
    Caret,
    Letters(&'a str),
    Number(Number<'a>),
}

/// Splits off the first segment of a text. Ignores characters that belong to no segment.
fn rpms_next(text: &str) -> (Segment<'_>, &str) {
    let text =
        text.trim_start_matches(|letter: char| !letter.is_ascii_alphanumeric() && !"~^".contains(letter));
    if let Some(rest) = text.strip_prefix('~') {
        return (Segment::Tilde, rest);
    }
    if let Some(rest) = text.strip_prefix('^') {
        return (Segment::Caret, rest);
    }
    match leading(text, |letter| letter.is_ascii_digit()) {
        ("", _) => match leading(text, |letter| letter.is_ascii_alphabetic()) {
            ("", rest) => (Segment::End, rest),
            (letters, rest) => (Segment::Letters(letters), rest),
        },
        (digits, rest) => (Segment::Number(Number::of(digits)), rest),
    }
}

/// A number of any length in a package version. `digits` has no leading zeros, so a number with
/// more digits is always larger.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Number<'a> {
    length: usize,
    digits: &'a str,
}

impl<'a> Number<'a> {
    fn of(digits: &'a str) -> Self {
        let digits = digits.trim_start_matches('0');
        Self { length: digits.len(), digits }
    }
}

/// Splits `text` before the first character for which the predicate `so` is false.
fn leading(text: &str, so: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text.find(|letter| !so(letter)).unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMATS: [PackageFormat; 2] = [PackageFormat::Deb, PackageFormat::Rpm];

    /// Checks that `compare` puts versions in the expected order. `order` lists the versions from
    /// oldest to newest, such as `1.30.4-1.9 < 1.30.4-1.10`.
    fn holds(format: PackageFormat, order: &str) {
        let versions: Vec<&str> = order.split(" < ").collect();
        for (at, one) in versions.iter().enumerate() {
            for (place, other) in versions.iter().enumerate() {
                assert_eq!(compare(format, one, other), at.cmp(&place), "{one} and {other}");
            }
        }
    }

    #[test]
    fn debian_package_versions_are_ordered_as_debian_policy_specifies() {
        for order in [
            "1.30.4-00 < 1.30.4-1.1 < 1.30.4-1.9 < 1.30.4-1.10 < 1.30.4-2.1 < 1.30.10-1.1 < 1:1.0-1",
            // This example is from Debian's policy. The fourth item is the empty string, which
            // sorts before a letter.
            "~~ < ~~a < ~ <  < a",
            "1.31.0~rc.1-1 < 1.31.0-1 < 1.31.0-1+b1 < 1.31.0a-1 < 1.31.0+1-1 < 1.31.0.1-1",
        ] {
            holds(PackageFormat::Deb, order);
        }
        assert_eq!(compare(PackageFormat::Deb, "0:1.30.4-01.1", "1.30.4-1.1"), Ordering::Equal);
        assert_eq!(compare(PackageFormat::Deb, "1.30.4", "1.30.4-0"), Ordering::Equal);
    }

    #[test]
    fn rpm_package_versions_are_ordered_as_rpm_orders_them() {
        for order in [
            "1.30.4-0 < 1.30.4-150500.1.1 < 1.30.4-150500.1.9 < 1.30.4-150500.1.10 < 1.30.4-150600.1.1 \
             < 1.30.10-0 < 1:1.0-1",
            "1.0~rc1-1 < 1.0~rc2-1 < 1.0-1 < 1.0^git1-1 < 1.0a-1 < 1.0.1-1",
        ] {
            holds(PackageFormat::Rpm, order);
        }
        // rpm treats all separators, such as `_` and `.`, as equal.
        assert_eq!(compare(PackageFormat::Rpm, "1.30.4-1_1", "1.30.4-1.01"), Ordering::Equal);
    }

    proptest! {
        // Invariant: PKG-4
        #[test]
        fn package_version_with_a_higher_build_number_is_newer(one in 0_u32.., other in 0_u32..) {
            for format in FORMATS {
                let version = |build: u32| format!("1.30.4-1.{build}");
                prop_assert_eq!(compare(format, &version(one), &version(other)), one.cmp(&other));
            }
        }

        // Invariant: PKG-4
        #[test]
        fn versions_have_a_total_order(versions in prop::array::uniform3("[0-2a.~^+:-]{0,6}")) {
            let [one, other, third] = &versions;
            for format in FORMATS {
                let order = |one, other| compare(format, one, other);
                prop_assert_eq!(order(one, one), Ordering::Equal);
                prop_assert_eq!(order(one, other), order(other, one).reverse());
                if order(one, other).is_le() && order(other, third).is_le() {
                    prop_assert!(order(one, third).is_le());
                }
            }
        }
    }
}
