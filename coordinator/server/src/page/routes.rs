//! Answers the requests of browsers.
//!
//! Every request except the sign-in needs a session. A request that changes something must also
//! come from a page of this site and contain the session's CSRF token.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Query, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use http::header::{CONNECTION, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use liftlock_core::history::HistoryRecord;
use liftlock_core::messages;
use liftlock_core::plan::compatibility::Table;
use liftlock_keeper::KeeperError;
use liftlock_proto::name::{NameError, NodeName, PlanId};
use liftlock_proto::v1;
use liftlock_view::forecast::ForecastView;
use liftlock_view::history::{HistoryEventView, HistoryView};
use liftlock_view::paint::Paint;
use maud::html;
use serde::Deserialize;

use super::access::Visitor;
use super::{Site, frame, logs, orders, sign_in};
use crate::blocking::blocking;
use liftlock_view::html::text::prose;
use liftlock_view::html::upgrade::{Medium, Upgrade};
use liftlock_view::html::{STYLE, events, node};

/// The maximum size of a form, in bytes.
const FORM_BYTES: usize = 4096;

/// The time limit for answering a browser's request. It is long, because an agent may have to read
/// command output from a slow disk.
const LIMIT: Duration = Duration::from_mins(1);

/// The number of events on one page of the history.
const EVENTS: usize = 100;

/// The HTTP headers of every response. Do not set the referrer policy to `no-referrer`. With that
/// policy, browsers hide the origin of a submitted form, so the coordinator could not check the
/// origin.
const HEADERS: [(&str, &str); 4] = [
    ("cache-control", "no-store"),
    ("content-security-policy", frame::POLICY),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// Returns the router for all requests of browsers.
pub(crate) fn router(site: Arc<Site>) -> Router {
    let file = |content_type: &'static str, text: &'static str| {
        get(move || async move { ([(CONTENT_TYPE, content_type)], text) })
    };
    Router::new()
        .route("/", get(newest))
        .route("/upgrades/{plan}", get(of_plan))
        .route("/nodes/{node}", get(of_node))
        .route("/forecast", get(drains))
        .route("/history", get(history))
        .route("/orders/{order}", get(orders::ask).post(orders::give))
        .route("/sign-in", get(sign_in::form).post(sign_in::sign_in))
        .route("/sign-out", post(sign_in::sign_out))
        .route("/style.css", file("text/css; charset=utf-8", STYLE))
        .route("/script.js", file("text/javascript; charset=utf-8", frame::SCRIPT))
        .fallback(|| async { Failure::new(StatusCode::NOT_FOUND, "There is no such page.") })
        .layer(DefaultBodyLimit::max(FORM_BYTES))
        .layer(from_fn_with_state(Arc::clone(&site), guard))
        .with_state(site)
}

/// Finds out who has sent the request. Refuses a form that was submitted from another site.
async fn guard(State(site): State<Arc<Site>>, mut request: Request, next: Next) -> Response {
    let visitor = site.visitor(request.headers());
    let is_stranger = visitor.is_none();
    if let Some(visitor) = visitor {
        request.extensions_mut().insert(visitor);
    }
    let mut response = if request.method().is_safe() || site.is_from_own_page(request.headers()) {
        if let Ok(answer) = tokio::time::timeout(LIMIT, next.run(request)).await {
            as_page(answer)
        } else {
            let why = "The coordinator did not answer within a minute: try again.";
            Failure::new(StatusCode::GATEWAY_TIMEOUT, why).into_response()
        }
    } else {
        let why = "Nothing was changed, because the request did not come from Liftlock's own web page. Open \
                   the page with `liftlock page`, and try again.";
        Failure::new(StatusCode::FORBIDDEN, why).into_response()
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    if is_stranger {
        // Close the connection after one answer, so that clients without a session cannot use up
        // all connections.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Converts axum's plain-text error for an invalid request into an HTML error page. This site's own
/// links and forms never cause an invalid request.
fn as_page(answer: Response) -> Response {
    let content_type = answer.headers().get(CONTENT_TYPE);
    let is_page = content_type.is_some_and(|content_type| content_type.as_bytes().starts_with(b"text/html"));
    if is_page || !answer.status().is_client_error() {
        return answer;
    }
    Failure::new(answer.status(), "The request is not valid, so nothing was changed.").into_response()
}

impl FromRequestParts<Arc<Site>> for Visitor {
    type Rejection = Redirect;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Redirect> {
        let visitor = parts.extensions.get::<Self>().cloned().ok_or_else(|| Redirect::to("/sign-in"))?;
        let site = Arc::clone(site);
        Ok(Self { cluster: blocking(move || site.cluster()).await, ..visitor })
    }
}

/// Why a request has failed.
#[derive(Debug)]
pub(super) struct Failure {
    status: StatusCode,
    why: String,
}

impl Failure {
    pub(super) fn new(status: StatusCode, why: impl Into<String>) -> Self {
        Self { status, why: why.into() }
    }
}

impl From<KeeperError> for Failure {
    fn from(error: KeeperError) -> Self {
        let status = match error {
            KeeperError::NotFound(_) => StatusCode::NOT_FOUND,
            KeeperError::NotNow(_) | KeeperError::UnknownQuestion(_) | KeeperError::Transition(_) => {
                StatusCode::CONFLICT
            }
            KeeperError::Invalid(_) => StatusCode::BAD_REQUEST,
            KeeperError::Denied(_) | KeeperError::Token(_) => StatusCode::FORBIDDEN,
            KeeperError::Agent(_) | KeeperError::Unanswered(_) => StatusCode::BAD_GATEWAY,
            KeeperError::Identity(_) | KeeperError::Store(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::new(StatusCode::NOT_FOUND, error.to_string())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let content = html! {
            p { (prose(&self.why)) }
            p { a href="/" { "Back to the upgrade" } }
        };
        (self.status, Html(frame::public("The request failed", &content))).into_response()
    }
}

impl Site {
    /// Computes the `ETag` of a page. The tag changes whenever the page could have new content for
    /// the visitor. It also changes every minute, because the page shows elapsed times in minutes.
    fn tag(&self, visitor: &Visitor) -> String {
        let session = visitor.form_token.get(..16).unwrap_or_default();
        let revision = *self.keeper.changes().borrow();
        format!("\"{session}.{revision}.{}\"", self.clock.unix_ms() / 60_000)
    }

    /// Collects the data that the web page shows about an upgrade. Uses the newest rollout of
    /// `plan`. If `plan` is `None`, uses the newest rollout of any plan.
    fn upgrade(&self, plan: Option<&PlanId>) -> Result<Upgrade, KeeperError> {
        let rollout = self.keeper.rollout(plan)?;
        let id = rollout.plan.as_ref().and_then(|plan| plan.id.parse::<PlanId>().ok());
        let history = HistoryView(events_of(self.keeper.history(id.as_ref())));
        Ok(Upgrade::new(rollout.into(), history, self.clock.now()))
    }

    /// Answers a request for a page that updates itself in the browser. Returns HTTP status 304 if
    /// the browser already has the current content.
    async fn live(
        self: Arc<Self>,
        visitor: Visitor,
        headers: &HeaderMap,
        page: impl FnOnce(&Self, Medium) -> Result<frame::Page, KeeperError> + Send + 'static,
    ) -> Result<Response, Failure> {
        let tag = self.tag(&visitor);
        if is_seen(headers, &tag) {
            return Ok(StatusCode::NOT_MODIFIED.into_response());
        }
        let document = blocking(move || {
            let page = page(&self, Medium::Page { may_order: visitor.may_order() })?;
            Ok::<_, KeeperError>(page.document(&visitor))
        });
        Ok(([(ETAG, tag)], Html(document.await?)).into_response())
    }
}

fn is_seen(headers: &HeaderMap, tag: &str) -> bool {
    headers.get(IF_NONE_MATCH).is_some_and(|seen| seen.as_bytes() == tag.as_bytes())
}

fn events_of(history: Vec<(u64, HistoryRecord)>) -> Vec<HistoryEventView> {
    let events = history.into_iter().map(|(sequence, record)| messages::history_event(sequence, record));
    HistoryView::from(v1::HistoryResponse { events: events.collect() }).0
}

/// Renders a static page. The script in the browser does not update such a page.
pub(super) fn static_page(visitor: &Visitor, title: &str, content: maud::Html) -> Html<String> {
    Html(frame::Page { title: title.to_owned(), live: false, upgrades: false, content }.document(visitor))
}

async fn newest(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    site.live(visitor, &headers, |site, medium| match site.upgrade(None) {
        Ok(upgrade) => Ok(frame::Page::of(&upgrade, upgrade.state(medium), medium)),
        Err(KeeperError::NotFound(why)) => {
            let content = html! { h1 { "No upgrade" } p { (prose(&why)) } };
            Ok(frame::Page { title: "No upgrade".to_owned(), live: true, upgrades: false, content })
        }
        Err(error) => Err(error),
    })
    .await
}

async fn of_plan(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    Path(plan): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let plan: PlanId = plan.parse()?;
    site.live(visitor, &headers, move |site, medium| {
        Ok(frame::Page::of(&site.upgrade(Some(&plan))?, plan.to_string(), medium))
    })
    .await
}

/// The URL parameters of a node's page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Output {
    /// The step whose output the page shows. If this field is empty, the page shows the output of
    /// the newest command.
    step: String,
}

async fn of_node(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    Path(name): Path<String>,
    Query(Output { step }): Query<Output>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let name: NodeName = name.parse()?;
    if is_seen(&headers, &site.tag(&visitor)) {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }
    let logs = logs::read(&site.keeper, &name, &step).await.map_err(|error| error.to_string());
    site.live(visitor, &headers, move |site, _| {
        let upgrade = site.upgrade(None).ok();
        let upgrades = upgrade.as_ref().is_some_and(Upgrade::runs);
        let content = node::markup(upgrade.as_ref(), name.as_str(), &logs);
        Ok(frame::Page { title: name.to_string(), live: true, upgrades, content })
    })
    .await
}

/// The page with the forecast: what will happen when the remaining nodes are drained.
async fn drains(State(site): State<Arc<Site>>, visitor: Visitor) -> Result<Html<String>, Failure> {
    let keeper = Arc::clone(&site.keeper);
    let text = match blocking(move || keeper.not_started()).await {
        Ok((path, _)) if path.first.nodes.is_empty() => "No node is waiting to be upgraded.".to_owned(),
        Ok((path, conduct)) => {
            let workloads = site.keeper.workloads().await;
            let outlook = move || site.keeper.outlook(&path, &conduct, &workloads, &Table::default());
            let forecast = blocking(outlook).await.forecast;
            let forecast = ForecastView::from(forecast).table(Paint::OFF);
            format!("What will happen when the remaining nodes are drained:\n{forecast}")
        }
        Err(KeeperError::NotFound(why) | KeeperError::NotNow(why) | KeeperError::UnknownQuestion(why)) => why,
        Err(error) => return Err(error.into()),
    };
    let content = html! {
        h1 { "Forecast" }
        p { (prose(&text)) }
    };
    Ok(static_page(&visitor, "Forecast", content))
}

/// The URL parameters of the page that shows the history.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Before {
    /// If set, the page shows only events that are older than the event with this number.
    before: Option<u64>,
}

async fn history(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    Query(Before { before }): Query<Before>,
) -> Html<String> {
    let newest_first =
        blocking(move || events_of(site.keeper.history_before(before.unwrap_or(u64::MAX), EVENTS))).await;
    let oldest = newest_first.last().map(|event| event.sequence).filter(|_| newest_first.len() == EVENTS);
    let content = html! {
        h1 { "History, newest event first" }
        (events::list_with_plans(&newest_first))
        @if let Some(oldest) = oldest {
            p { a.button id="older" href={ "/history?before=" (oldest) } { "Older events" } }
        }
    };
    static_page(&visitor, "History", content)
}
