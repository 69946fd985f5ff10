//! Limits the URLs that an `UpgradePlan` document may use as hooks. Without this limit, the author
//! of a document could make the coordinator send requests to any reachable address.

use http::Uri;
use liftlock_proto::lists::list_setting;
use liftlock_proto::secrets::shown_url;
use serde::Deserialize;

use super::hooks::origin;

/// The setting `hook-urls` in the coordinator's configuration. This setting lists the URLs that
/// hooks may call. Each entry allows one URL and all of its subpaths. By default no URL
/// is allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "RawUrls")]
pub struct HookUrls(Vec<Uri>);

#[derive(Deserialize)]
#[serde(transparent)]
struct RawUrls(#[serde(deserialize_with = "list_setting")] Vec<String>);

impl TryFrom<RawUrls> for HookUrls {
    type Error = String;

    fn try_from(RawUrls(urls): RawUrls) -> Result<Self, String> {
        Self::of(urls)
    }
}

impl HookUrls {
    /// Parses the entries of `hook-urls`. Fails if an entry is not an http or https URL, or has a
    /// query.
    pub fn of(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, String> {
        let read = |url: &str| {
            let parsed = url.trim().parse::<Uri>().ok();
            let is_web =
                |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none();
            parsed.filter(is_web).ok_or_else(|| {
                format!(
                    "{:?} is not a valid URL prefix. Hint: Use an http or https URL without a query, \
                     such as \"https://chat.example/hooks/\"",
                    shown_url(url)
                )
            })
        };
        urls.into_iter().map(|url| read(url.as_ref())).collect::<Result<_, _>>().map(Self)
    }

    /// Checks that the setting `hook-urls` allows a hook to use this URL. The error names the URL's
    /// host, but not the whole URL.
    pub fn check(&self, url: &str) -> Result<(), String> {
        if url.parse::<Uri>().is_ok_and(|url| self.0.iter().any(|allowed| is_below(&url, allowed))) {
            return Ok(());
        }
        Err(format!(
            "the URL {} is not allowed by the coordinator's configuration. Hint: Add the URL, or a prefix \
             of it, to `hook-urls` in /etc/liftlock/coordinator.toml. Then run `systemctl restart liftlock`",
            origin(url)
        ))
    }
}

fn is_below(url: &Uri, allowed: &Uri) -> bool {
    let rest = url.path().strip_prefix(allowed.path().trim_end_matches('/'));
    // Refuse `..` and its disguised forms, such as `%2e%2e`. A server would resolve such a URL to a
    // path outside the allowed path.
    let stays = |rest: &str| {
        let rest = rest.to_ascii_lowercase();
        ["..", "%2e", "%25", "\\"].iter().all(|escape| !rest.contains(escape))
    };
    (url.scheme(), url.authority()) == (allowed.scheme(), allowed.authority())
        && rest.is_some_and(|rest| (rest.is_empty() || rest.starts_with('/')) && stays(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: HOOK-5
    #[test]
    fn hook_url_must_equal_a_configured_url_or_be_a_subpath_of_it() {
        let urls = HookUrls::of(["https://chat.example/hooks/", "http://10.0.0.9:8080"]).unwrap();
        for url in
            ["https://chat.example/hooks", "https://CHAT.example/hooks/a/b?c=..", "http://10.0.0.9:8080/x"]
        {
            assert_eq!(urls.check(url), Ok(()), "{url}");
            assert!(HookUrls::default().check(url).is_err(), "{url}");
        }
        for url in [
            "http://chat.example/hooks/a",
            "https://chat.example.org/hooks/a",
            "https://chat.example:8443/hooks/a",
            "https://chat.example@other.example/hooks/a",
            "https://chat.example/hooks2",
            "https://chat.example/hooks/../admin",
            "https://chat.example/hooks/%2E%2e/admin",
            "http://10.0.0.9:80801/",
        ] {
            assert!(urls.check(url).is_err(), "{url}");
        }
        assert!(HookUrls::of(["chat.example"]).is_err());
    }
}
