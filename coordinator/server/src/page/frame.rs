//! Builds complete HTML documents from the content of a page, with the header and the navigation.

use maud::{DOCTYPE, Html, html};

use super::access::Visitor;
use liftlock_view::html::text::prose;
use liftlock_view::html::upgrade::{Medium, Upgrade};

/// The JavaScript that keeps the page up to date. Without it, a visitor has to reload the page to
/// see changes.
pub(crate) const SCRIPT: &str = include_str!("script.js");

/// The Content Security Policy of the web pages. It allows only the page's own stylesheet and
/// script file, and forbids inline scripts.
pub(crate) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                                 connect-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; \
                                 frame-ancestors 'none'";

/// The pages in the navigation bar, each with its URL path and its name.
const PAGES: [(&str, &str); 3] = [("/", "Upgrade"), ("/forecast", "Forecast"), ("/history", "History")];

/// A page for someone who is signed in.
pub(crate) struct Page {
    /// The title in the browser's tab.
    pub(crate) title: String,
    /// Whether the page's script updates the content whenever something changes.
    pub(crate) live: bool,
    /// Whether an upgrade is running. If the coordinator becomes unreachable during an upgrade, the
    /// page says that the upgrade will continue later.
    pub(crate) upgrades: bool,
    /// The content of the page, without its header.
    pub(crate) content: Html,
}

impl Page {
    /// The page of an upgrade.
    pub(crate) fn of(upgrade: &Upgrade, title: String, medium: Medium) -> Self {
        Self { title, live: true, upgrades: upgrade.runs(), content: upgrade.markup(medium) }
    }

    /// The page as a whole HTML document.
    pub(crate) fn document(self, visitor: &Visitor) -> String {
        let Self { title, live, upgrades, content } = self;
        let body = html! {
            header {
                strong.cluster { (prose(&visitor.cluster)) }
                nav aria-label="Pages" {
                    @for (path, name) in PAGES {
                        a id={ "page-" (name) } href=(path) { (name) }
                    }
                }
                form method="post" action="/sign-out" {
                    input type="hidden" name="token" value=(visitor.form_token);
                    button id="sign-out" { "Sign out " (visitor.peer.subject.name) }
                }
            }
            p.bad role="alert" id="away" hidden {
                "The coordinator does not answer, so this page may be outdated."
                @if upgrades {
                    " The upgrade continues when the coordinator is back."
                }
            }
            p.unseen role="status" id="announcement" {}
            main data-live[live] { (content) }
        };
        document(&format!("{title} – {}", visitor.cluster), &body).into_string()
    }
}

/// Renders a page that needs no sign-in. The page shows `heading` above `content`.
pub(crate) fn public(heading: &str, content: &Html) -> String {
    let body = html! {
        main {
            h1 { (heading) }
            (content)
        }
    };
    document(heading, &body).into_string()
}

fn document(title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " – Liftlock" }
                link rel="stylesheet" href="/style.css";
                script src="/script.js" defer {}
            }
            body { (body) }
        }
    }
}
