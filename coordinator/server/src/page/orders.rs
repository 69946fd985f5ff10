//! The web page's actions: pause, resume or end an upgrade, and retry a node. Like the command
//! line, the page first shows what will happen and asks for confirmation.

use std::sync::Arc;

use axum::extract::{Form, Path, Query, State};
use axum::response::{Html, Redirect};
use http::StatusCode;
use liftlock_identity::token::same;
use liftlock_keeper::{KeeperError, Order};
use liftlock_proto::v1::preview_request::Order as Asked;
use liftlock_proto::v1::{self, AbortRequest, ResumeRequest, RetryRequest, RollbackRequest};
use liftlock_view::paint::Paint;
use liftlock_view::preview::{Preview, question, reminder};
use liftlock_view::rollout::RolloutView;
use maud::html;
use serde::Deserialize;

use super::Site;
use super::access::Visitor;
use super::routes::{Failure, static_page};
use crate::blocking::blocking;
use liftlock_view::html::text::output;

/// Parses the name of an order. An order is an operator's command, such as `pause`. `node` is used
/// only for `retry`. Returns `None` if there is no such order, or if `retry` gets an invalid node
/// name.
fn read(name: &str, node: &str) -> Option<Order> {
    match name {
        "pause" => Some(Order::Pause),
        "resume" => Some(Order::Resume),
        "abort" => Some(Order::Abort),
        "retry" => node.parse().ok().map(Order::Retry),
        _ => None,
    }
}

/// Returns a confirmation prompt and a description of what `order` will do. `now` and `after` are
/// the rollout's states before and after the order.
fn preview(order: &Order, now: &RolloutView, after: v1::Rollout) -> Result<(String, String), KeeperError> {
    let asked = match order {
        // The page reuses the CLI's confirmation prompts. Pausing needs its own prompt here,
        // because `liftlock pause` has none.
        Order::Pause | Order::PauseBecause(_) => {
            let effect =
                format!("No new node upgrade starts until you resume the rollout.\n{}", after.reason);
            return Ok(("Pause the rollout?".to_owned(), effect));
        }
        Order::Resume => Asked::Resume(ResumeRequest {}),
        Order::Abort => Asked::Abort(AbortRequest {}),
        Order::Retry(node) => Asked::Retry(RetryRequest { node: node.to_string(), drain: None }),
        Order::RetryWith(node, options) => {
            Asked::Retry(RetryRequest { node: node.to_string(), drain: Some((*options).into()) })
        }
        Order::Rollback(node) | Order::RollbackDespiteOutage(node) => Asked::Rollback(RollbackRequest {
            accept_api_outage: matches!(order, Order::RollbackDespiteOutage(_)),
            node: node.as_ref().map_or_default(ToString::to_string),
        }),
    };
    let after = Preview::try_from(after).map_err(|error| KeeperError::Invalid(error.to_string()))?;
    let text = after.text(&asked, Paint::OFF).map_err(KeeperError::Invalid)?;
    Ok((question(&asked), reminder(&asked, now, Paint::OFF) + &text))
}

/// The URL parameters of the page that asks for a confirmation.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Target {
    /// The node to retry. Empty for every action other than `retry`.
    node: String,
}

/// The form with which an operator confirms a command, such as `pause`.
#[derive(Deserialize)]
pub(super) struct Confirmed {
    /// The session's CSRF token, which protects against cross-site request forgery.
    token: String,
    /// The id of the plan that the page showed when it asked the operator for confirmation.
    plan: String,
    /// The node to retry; empty for other orders.
    #[serde(default)]
    node: String,
}

/// Parses the name of an operator's command, as [`read`] does. Also fails if the visitor is not an
/// operator.
fn order_of(visitor: &Visitor, name: &str, node: &str) -> Result<Order, Failure> {
    if !visitor.may_order() {
        let why = format!(
            "You are signed in as {} and have read-only access. Hint: Ask an operator for a token with the \
             role `operator`, and run `liftlock login`.",
            visitor.peer.subject
        );
        return Err(Failure::new(StatusCode::FORBIDDEN, why));
    }
    read(name, node).ok_or_else(|| {
        Failure::new(
            StatusCode::NOT_FOUND,
            "The request is not valid. You can only pause, resume or end the upgrade, or retry a node. A \
             retry needs a valid node name.",
        )
    })
}

/// Shows what an operator's order will do, and asks for a confirmation.
pub(super) async fn ask(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    Path(name): Path<String>,
    Query(Target { node }): Query<Target>,
) -> Result<Html<String>, Failure> {
    let order = order_of(&visitor, &name, &node)?;
    let peer = visitor.peer.clone();
    let (plan, (question, text)) = blocking(move || {
        peer.require(site.keeper.rights_for_rollout()).map_err(KeeperError::Denied)?;
        let after = site.keeper.preview(&order)?;
        let plan = after.plan.as_ref().map_or_default(|plan| plan.id.clone());
        Ok::<_, KeeperError>((plan, preview(&order, &site.keeper.rollout(None)?.into(), after)?))
    })
    .await?;
    let content = html! {
        h1 id="question" { (question) }
        pre { (output(text.trim_end())) }
        form method="post" aria-labelledby="question" {
            input type="hidden" name="token" value=(visitor.form_token);
            input type="hidden" name="plan" value=(plan);
            input type="hidden" name="node" value=(node);
            button id="confirm" { "Yes" }
            " "
            a.button id="cancel" href="/" { "No, go back" }
        }
    };
    Ok(static_page(&visitor, &question, content))
}

/// Runs the operator's command after the operator has confirmed it.
pub(super) async fn give(
    State(site): State<Arc<Site>>,
    visitor: Visitor,
    Path(name): Path<String>,
    Form(Confirmed { token, plan, node }): Form<Confirmed>,
) -> Result<Redirect, Failure> {
    let order = order_of(&visitor, &name, &node)?;
    if !same(&token, &visitor.form_token) {
        let why = "This form was opened before your latest sign-in, so nothing was changed. Go back to the \
             upgrade's page, and try again.";
        return Err(Failure::new(StatusCode::FORBIDDEN, why));
    }
    blocking(move || {
        let present = site.keeper.rollout(None)?.plan.unwrap_or_default().id;
        if present != plan {
            return Err(KeeperError::NotNow(format!(
                "nothing was changed, because another rollout ({present}) has started since you opened this \
                 form"
            )));
        }
        visitor.peer.require(site.keeper.rights_for_rollout()).map_err(KeeperError::Denied)?;
        site.keeper.order(&order, &visitor.peer.subject.name)
    })
    .await?;
    Ok(Redirect::to("/"))
}
