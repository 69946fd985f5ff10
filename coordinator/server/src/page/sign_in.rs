//! Signs browsers in and out. A browser exchanges a code from `liftlock page` for a session cookie.

use std::sync::Arc;

use axum::extract::{Form, Query, State};
use axum::response::{Html, IntoResponse, Redirect, Response};
use http::header::{COOKIE, ORIGIN, SET_COOKIE};
use http::{HeaderMap, StatusCode};
use liftlock_identity::token::same;
use liftlock_keeper::KeeperError;
use maud::html;
use serde::Deserialize;

use super::access::{SESSION_LIFE_MS, Visitor};
use super::routes::Failure;
use super::{Site, frame};

/// The name of the session cookie.
const SESSION: &str = "liftlock";

/// A sign-in code. The browser sends it in a form, or in the URL that `liftlock page` has printed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Code {
    code: String,
}

/// The page on which an operator enters a sign-in code.
pub(super) async fn form(Query(Code { code }): Query<Code>) -> Html<String> {
    form_with(&code, None)
}

/// Renders the sign-in page, with `code` already filled in. If the coordinator has refused this
/// code, `refusal` says why.
fn form_with(code: &str, refusal: Option<&str>) -> Html<String> {
    let is_ready = !code.is_empty() && refusal.is_none();
    let content = html! {
        @if let Some(refusal) = refusal {
            p.bad role="alert" { (refusal) }
        }
        p { "Run " code { "liftlock page" } " to get a code. The code works only once and expires after two minutes." }
        form method="post" action="/sign-in" {
            label for="code" { "Code " }
            input id="code" name="code" value=(code) required autofocus[!is_ready] autocomplete="off"
                autocapitalize="characters" spellcheck="false";
            " "
            button id="sign-in" autofocus[is_ready] { "Sign in" }
        }
    };
    Html(frame::public("Sign in to Liftlock", &content))
}

/// Signs a user in: checks the one-time sign-in code, and starts a session.
pub(super) async fn sign_in(
    State(site): State<Arc<Site>>,
    headers: HeaderMap,
    Form(Code { code }): Form<Code>,
) -> Result<Response, Failure> {
    let session = site.access.sign_in(&code, site.clock.steady_ms()).map_err(KeeperError::from)?;
    let Some(session) = session else {
        let why = "This code is unknown, was used already, or is older than two minutes.";
        return Ok((StatusCode::FORBIDDEN, form_with(&code, Some(why))).into_response());
    };
    site.keeper.check_peer(&session.peer)?;
    tracing::info!("{} has signed in to the web page", session.peer.subject);
    let cookie = session_cookie(&headers, &session.secret, SESSION_LIFE_MS / 1000);
    Ok(([(SET_COOKIE, cookie)], Redirect::to("/")).into_response())
}

/// A form whose only field is the token that protects against cross-site request forgery.
#[derive(Deserialize)]
pub(super) struct Token {
    token: String,
}

/// Ends the session.
pub(super) async fn sign_out(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    headers: HeaderMap,
    Form(Token { token }): Form<Token>,
) -> Response {
    if same(&token, &visitor.form_token) {
        site.access.sign_out(cookie(&headers).unwrap_or_default(), site.clock.steady_ms());
    }
    ([(SET_COOKIE, session_cookie(&headers, "", 0))], Redirect::to("/sign-in")).into_response()
}

/// The secret of the session, from the cookie in a request.
pub(super) fn cookie(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).map(str::trim);
    pairs.find_map(|pair| pair.strip_prefix(SESSION)?.strip_prefix('='))
}

/// Makes the session cookie, which is valid for `seconds`. Browsers send it only to this site, and
/// never with cross-site requests (`SameSite=Strict`). If the browser got the cookie over HTTPS, it
/// sends the cookie only over HTTPS (`Secure`).
fn session_cookie(headers: &HeaderMap, secret: &str, seconds: u64) -> String {
    let uses_https = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    let secure = if uses_https { "; Secure" } else { "" };
    format!("{SESSION}={secret}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}")
}
