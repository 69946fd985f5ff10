//! The service for operators.

use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use liftlock_core::history::HistoryRecord;
use liftlock_core::messages;
use liftlock_core::plan::membership::Membership;
use liftlock_core::plan::path::Path;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_document::{ObjectName, UpgradePlan};
use liftlock_identity::scope::{Right, Scope};
use liftlock_identity::subject::{Role, Subject};
use liftlock_identity::token::TokenRecord;
use liftlock_keeper::{Keeper, KeeperError, Order, right_for};
use liftlock_proto::convert::is_default;
use liftlock_proto::message;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, Policy};
use liftlock_proto::printable;
use liftlock_proto::v1;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::operator_service_server::OperatorService;
use liftlock_proto::v1::preview_request::Order as Previewed;
use liftlock_trust::join_token::JoinToken;
use prost::Message;
use tonic::{Request, Response, Status};

use super::access::{caller, operator, recheck};
use super::{planning, status, store, watch, with_keeper};
use crate::notify::Notifier;
use crate::page::Site;

/// The maximum time that `list_nodes` waits for new facts after a lease has ended.
const CHANGES_LIMIT: Duration = Duration::from_secs(5);

/// How long an agent may take to answer a question. The limit is generous because the agent may
/// have to read a backup of several gigabytes.
const ANSWER_LIMIT: Duration = Duration::from_mins(5);

/// How long an agent may take to download packages and images, and to rehearse an upgrade.
const REHEARSAL_LIMIT: Duration = Duration::from_hours(1);

/// The maximum size of a message from an operator, in bytes. One message must hold all plans of an
/// upgrade path. Each plan can list the steps of thousands of nodes.
pub const MAX_MESSAGE: usize = 64 * 1024 * 1024;

/// The maximum size of the history in one answer, in bytes. Most gRPC clients accept messages of up
/// to 4 MiB.
const HISTORY_BYTES: usize = 3 * 1024 * 1024;

/// No event of the history needs fewer bytes.
const SMALLEST_EVENT: usize = 48;

/// The most characters in the reason for a pause.
const LONGEST_REASON: usize = 200;

const READERS: &[Role] = &[Role::Operator, Role::Viewer];

/// Answers the gRPC calls of operators.
pub struct Operators {
    keeper: Arc<Keeper>,
    notifier: Arc<Notifier>,
    page: Option<Arc<Site>>,
}

impl Operators {
    /// Creates the service.
    pub fn new(keeper: Arc<Keeper>) -> Self {
        Self { keeper, notifier: Arc::default(), page: None }
    }

    /// Sets the destinations for notifications. Operators can list and test these destinations.
    #[must_use]
    pub fn notifying(self, notifier: Arc<Notifier>) -> Self {
        Self { notifier, ..self }
    }

    /// Sets the web page to which operators can sign in.
    #[must_use]
    pub(crate) fn with_page(self, page: Option<Arc<Site>>) -> Self {
        Self { page, ..self }
    }

    /// Returns the name of the caller. Fails unless the caller has the rights that are needed to
    /// control the current rollout.
    async fn operator_of_rollout<T: Sync>(&self, request: &Request<T>) -> Result<String, Status> {
        operator(&self.keeper, request, [])?;
        let rights = with_keeper(&self.keeper, |keeper| Ok(keeper.rights_for_rollout())).await?;
        operator(&self.keeper, request, rights)
    }

    /// Returns whether the nodes should refresh their package lists for this request. They do so
    /// only if the caller is allowed to start work on nodes. Fails if the caller has no read
    /// access.
    fn refreshes_packages<T>(&self, request: &Request<T>) -> Result<bool, Status> {
        let rights = caller(&self.keeper, request, READERS)?.rights();
        Ok(rights.contains(&Right::Rollouts) || rights.contains(&Right::Membership))
    }

    async fn order<T: Sync>(
        &self,
        request: Request<T>,
        order: Order,
    ) -> Result<Response<v1::Rollout>, Status> {
        let operator = self.operator_of_rollout(&request).await?;
        self.keeper.refresh_for(&order).await;
        let rollout = with_keeper(&self.keeper, move |keeper| {
            keeper.order(&order, &operator)?;
            keeper.rollout(None)
        });
        Ok(Response::new(rollout.await?))
    }
}

fn rollback_order(request: &v1::RollbackRequest) -> Result<Order, Status> {
    let node = optional(&request.node)?;
    Ok(if request.accept_api_outage { Order::RollbackDespiteOutage(node) } else { Order::Rollback(node) })
}

fn retry_order(request: &v1::RetryRequest) -> Result<Order, Status> {
    let node = request.node.parse().map_err(invalid)?;
    Ok(match request.drain.filter(|options| !is_default(options)) {
        Some(options) => Order::RetryWith(node, options.try_into().map_err(invalid)?),
        None => Order::Retry(node),
    })
}

#[tonic::async_trait]
impl OperatorService for Operators {
    async fn make_plan(
        &self,
        request: Request<v1::MakePlanRequest>,
    ) -> Result<Response<v1::MakePlanResponse>, Status> {
        let refresh = self.refreshes_packages(&request)?;
        let mut answer = planning::answer(&self.keeper, request.into_inner(), refresh).await?;
        answer.refusals = answer.refusals.into_iter().map(|it| unless_refreshed(refresh, it)).collect();
        Ok(Response::new(answer))
    }

    async fn list_gates(
        &self,
        request: Request<v1::ListGatesRequest>,
    ) -> Result<Response<v1::ListGatesResponse>, Status> {
        let refresh = self.refreshes_packages(&request)?;
        let v1::ListGatesRequest { to_version, accepted } = request.into_inner();
        let target = optional(&to_version)?;
        require_fresh_facts(&self.keeper, refresh).await?;
        let policy = Policy { accepted, ..Policy::default() };
        let gates = with_keeper(&self.keeper, move |keeper| keeper.gates(target, &policy));
        Ok(Response::new(gates.await?))
    }

    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::Rollout>, Status> {
        let peer = caller(&self.keeper, &request, &[Role::Operator])?;
        let v1::ApplyRequest { plan, onward, conduct, document } = request.into_inner();
        let conduct = read_conduct(conduct)?;
        let name = Some(document).filter(|name| !name.is_empty()).map(ObjectName::try_from);
        let name = name.transpose().map_err(invalid)?;
        let plan = plan.ok_or_else(|| {
            Status::invalid_argument(
                "the request has no plan. Hint: Send the plan that the gRPC method MakePlan returned",
            )
        })?;
        let read = |plan| Plan::try_from(plan).map_err(invalid);
        let path =
            Path { first: read(plan)?, onward: onward.into_iter().map(read).collect::<Result<_, _>>()? };
        let rights = path.plans().map(|plan| right_for(Membership::of(plan).as_ref()));
        peer.require(rights).map_err(Status::permission_denied)?;
        let operator = peer.subject.name;
        require_fresh_facts(&self.keeper, false).await?;
        let rollout = with_keeper(&self.keeper, move |keeper| {
            keeper.apply_with_conduct(&path, &conduct, name.as_ref(), &operator)?;
            keeper.rollout(None)
        });
        Ok(Response::new(rollout.await?))
    }

    async fn get_proposal(
        &self,
        request: Request<v1::GetProposalRequest>,
    ) -> Result<Response<v1::GetProposalResponse>, Status> {
        caller(&self.keeper, &request, READERS)?;
        Ok(Response::new(with_keeper(&self.keeper, Keeper::proposal).await?))
    }

    async fn approve(&self, request: Request<v1::ApproveRequest>) -> Result<Response<v1::Rollout>, Status> {
        let operator = self.operator_of_rollout(&request).await?;
        let v1::ApproveRequest { terms, signature } = request.into_inner();
        let terms = terms.unwrap_or_default().try_into().map_err(invalid)?;
        let signature = signature.unwrap_or_default().try_into().map_err(invalid)?;
        let rollout = with_keeper(&self.keeper, move |keeper| {
            keeper.approve(terms, signature, &operator)?;
            keeper.rollout(None)
        });
        Ok(Response::new(rollout.await?))
    }

    async fn edit(&self, request: Request<v1::EditRequest>) -> Result<Response<v1::Rollout>, Status> {
        let operator = self.operator_of_rollout(&request).await?;
        let v1::EditRequest { to_version, policy, conduct } = request.into_inner();
        let target = to_version.parse().map_err(invalid)?;
        let policy = Policy::try_from(policy.unwrap_or_default()).map_err(invalid)?;
        let document = UpgradePlan::new(target, policy).with_conduct(read_conduct(conduct)?);
        let rollout = with_keeper(&self.keeper, move |keeper| {
            keeper.edit(&document, &operator)?;
            keeper.rollout(None)
        });
        Ok(Response::new(rollout.await?))
    }

    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::Rollout>, Status> {
        caller(&self.keeper, &request, READERS)?;
        let v1::GetRequest { plan_id, run, .. } = request.into_inner();
        let id = optional(&plan_id)?;
        let rollout = with_keeper(&self.keeper, move |keeper| match &id {
            Some(id) if run > 0 => keeper.run_of(id, run),
            _ => keeper.rollout(id.as_ref()),
        });
        Ok(Response::new(rollout.await?))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::Rollout, Status>> + Send>>;

    async fn watch(&self, request: Request<v1::GetRequest>) -> Result<Response<Self::WatchStream>, Status> {
        caller(&self.keeper, &request, READERS)?;
        let v1::GetRequest { plan_id, changes_only, .. } = request.into_inner();
        Ok(Response::new(Box::pin(watch::updates(
            Arc::clone(&self.keeper),
            optional(&plan_id)?,
            changes_only,
        ))))
    }

    async fn pause(&self, request: Request<v1::PauseRequest>) -> Result<Response<v1::Rollout>, Status> {
        let order = match request.get_ref().reason.trim() {
            "" => Order::Pause,
            reason if reason.chars().count() <= LONGEST_REASON => {
                Order::PauseBecause(printable::line(reason).into())
            }
            _ => {
                return Err(Status::invalid_argument(format!(
                    "a reason may have at most {LONGEST_REASON} characters"
                )));
            }
        };
        self.order(request, order).await
    }

    async fn resume(&self, request: Request<v1::ResumeRequest>) -> Result<Response<v1::Rollout>, Status> {
        self.order(request, Order::Resume).await
    }

    async fn abort(&self, request: Request<v1::AbortRequest>) -> Result<Response<v1::Rollout>, Status> {
        self.order(request, Order::Abort).await
    }

    async fn retry(&self, request: Request<v1::RetryRequest>) -> Result<Response<v1::Rollout>, Status> {
        let order = retry_order(request.get_ref())?;
        self.order(request, order).await
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> Result<Response<v1::Rollout>, Status> {
        let order = rollback_order(request.get_ref())?;
        self.order(request, order).await
    }

    async fn preview(&self, request: Request<v1::PreviewRequest>) -> Result<Response<v1::Rollout>, Status> {
        self.operator_of_rollout(&request).await?;
        let order = match request.into_inner().order {
            Some(Previewed::Resume(_)) => Order::Resume,
            Some(Previewed::Abort(_)) => Order::Abort,
            Some(Previewed::Retry(retry)) => retry_order(&retry)?,
            Some(Previewed::Rollback(rollback)) => rollback_order(&rollback)?,
            None => {
                return Err(Status::invalid_argument(
                    "the coordinator does not know this command. Hint: Install the same version of Liftlock \
                     on your machine and on the coordinator",
                ));
            }
        };
        self.keeper.refresh_for(&order).await;
        Ok(Response::new(with_keeper(&self.keeper, move |keeper| keeper.preview(&order)).await?))
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        caller(&self.keeper, &request, READERS)?;
        if request.get_ref().ask_anew {
            require_fresh_facts(&self.keeper, false).await?;
        } else if request.get_ref().refresh {
            tokio::join!(
                self.keeper.refresh_nodes(CHANGES_LIMIT),
                self.keeper.facts_after_leases(CHANGES_LIMIT)
            );
        } else {
            self.keeper.facts_after_leases(CHANGES_LIMIT).await;
        }
        let (nodes, age) =
            with_keeper(&self.keeper, |keeper| Ok((keeper.nodes(), keeper.cluster_facts_age()))).await?;
        let age_s = age.unwrap_or_default().as_secs().try_into().unwrap_or(u32::MAX);
        Ok(Response::new(v1::ListNodesResponse { nodes, age_s }))
    }

    async fn list_versions(
        &self,
        request: Request<v1::ListVersionsRequest>,
    ) -> Result<Response<v1::ListVersionsResponse>, Status> {
        let silent = self.keeper.refresh_facts(self.refreshes_packages(&request)?).await;
        let versions = with_keeper(&self.keeper, move |keeper| Ok(keeper.versions(silent))).await?;
        Ok(Response::new(versions))
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let asked = request.get_ref();
        let scope = Scope::parse(&asked.scope).map_err(Status::invalid_argument)?;
        // To create a token for another operator, the caller must have every right that the token
        // grants.
        let passed_on = (asked.subject() == v1::Subject::Operator).then(|| scope.rights());
        let operator =
            operator(&self.keeper, &request, passed_on.into_iter().flatten().chain([Right::Tokens]))?;
        let subject = Subject::requested(asked.subject(), &asked.name).map_err(Status::invalid_argument)?;
        let (ttl, scope_text) = (asked.ttl_seconds, scope.to_string());
        let (token, expires_at_ms) =
            with_keeper(&self.keeper, move |keeper| keeper.create_token(subject, &scope, ttl, &operator))
                .await?;
        recheck(&self.keeper, &request)?;
        Ok(Response::new(v1::CreateTokenResponse {
            token: token.to_string(),
            id: token.id,
            expires_at_ms,
            coordinator: self.keeper.url().to_owned(),
            scope: scope_text,
        }))
    }

    async fn create_tokens(
        &self,
        request: Request<v1::CreateTokensRequest>,
    ) -> Result<Response<v1::CreateTokensResponse>, Status> {
        let operator = operator(&self.keeper, &request, [Right::Tokens])?;
        let v1::CreateTokensRequest { nodes, ttl_seconds, scope } = request.get_ref().clone();
        let scope = Scope::parse(&scope).map_err(Status::invalid_argument)?;
        let scope_text = scope.to_string();
        let nodes = nodes.iter().map(|node| node.parse()).collect::<Result<Vec<NodeName>, _>>();
        let nodes = nodes.map_err(invalid)?;
        let created = with_keeper(&self.keeper, move |keeper| {
            keeper.create_tokens(&nodes, &scope, ttl_seconds, &operator)
        });
        let (tokens, expires_at_ms) = created.await?;
        recheck(&self.keeper, &request)?;
        let to_response = |token: JoinToken| v1::CreateTokenResponse {
            token: token.to_string(),
            id: token.id,
            expires_at_ms,
            coordinator: self.keeper.url().to_owned(),
            scope: scope_text.clone(),
        };
        Ok(Response::new(v1::CreateTokensResponse { tokens: tokens.into_iter().map(to_response).collect() }))
    }

    async fn register_key(
        &self,
        request: Request<v1::RegisterKeyRequest>,
    ) -> Result<Response<v1::RegisterKeyResponse>, Status> {
        let asked = request.get_ref();
        let scope = Scope::parse(&asked.scope).map_err(Status::invalid_argument)?;
        let passed_on = (asked.subject() == v1::Subject::Operator).then(|| scope.rights());
        let peer = caller(&self.keeper, &request, &[Role::Operator])?;
        peer.require(passed_on.into_iter().flatten().chain([Right::Tokens]))
            .map_err(Status::permission_denied)?;
        let user = Subject::requested(asked.subject(), &asked.name).map_err(Status::invalid_argument)?;
        let key = asked.ssh_key.clone();
        let registered =
            with_keeper(&self.keeper, move |keeper| keeper.register_key(user, &scope, &key, &peer));
        Ok(Response::new(registered.await?))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        operator(&self.keeper, &request, [Right::Tokens])?;
        let tokens = with_keeper(&self.keeper, |keeper| Ok(keeper.tokens())).await?;
        let tokens = tokens.into_iter().map(|(id, token)| token_entry(id, token)).collect();
        Ok(Response::new(v1::ListTokensResponse { tokens }))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenResponse>, Status> {
        let operator = operator(&self.keeper, &request, [Right::Tokens])?;
        let v1::RevokeTokenRequest { id, fenced, unused } = request.into_inner();
        let ended = with_keeper(&self.keeper, move |keeper| {
            if !unused.is_empty() {
                keeper.revoke_unused_tokens(&unused, &operator)?;
            }
            keeper.revoke_token(&id, fenced, &operator)
        });
        let ended = ended.await?;
        Ok(Response::new(v1::RevokeTokenResponse { ended: ended.unwrap_or_default() }))
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryResponse>, Status> {
        caller(&self.keeper, &request, READERS)?;
        let v1::HistoryRequest { plan_id, node, newest } = request.into_inner();
        let (id, node) = (optional(&plan_id)?, optional::<NodeName>(&node)?);
        let most = usize::try_from(newest).ok().filter(|newest| *newest > 0).unwrap_or(usize::MAX);
        let wanted = move |record: &HistoryRecord| {
            (id.is_none() || record.plan == id) && (node.is_none() || record.node == node)
        };
        let read = move |keeper: &Keeper| {
            Ok(keeper.newest_history(most.min(HISTORY_BYTES / SMALLEST_EVENT), wanted))
        };
        let history = with_keeper(&self.keeper, read).await?.into_iter();
        let events = history.map(|(sequence, record)| messages::history_event(sequence, record)).collect();
        let events = newest_within(HISTORY_BYTES, events);
        Ok(Response::new(v1::HistoryResponse { events }))
    }

    async fn ask(&self, request: Request<v1::AskRequest>) -> Result<Response<v1::AskResponse>, Status> {
        let kind = request.get_ref().asked.as_ref().and_then(|asked| asked.kind.as_ref());
        let kind = kind.ok_or_else(|| {
            Status::unimplemented(
                "the coordinator does not support this request. Hint: Install the same version of Liftlock \
                 on your machine and on the coordinator",
            )
        })?;
        let operator = match kind {
            // `Invite` asks for the credentials with which a machine joins the cluster. Only the
            // coordinator may request them, on behalf of a machine that holds a lease.
            Kind::Invite(_) => {
                return Err(Status::permission_denied(
                    "only the coordinator itself may ask for the \
                    credentials with which a node joins the cluster",
                ));
            }
            Kind::StartNewPods(_) => {
                return Err(Status::permission_denied("only a drain may ask for new pods"));
            }
            kind if starts_work(kind) => operator(&self.keeper, &request, [Right::Rollouts])?,
            _ => caller(&self.keeper, &request, READERS)?.subject.name,
        };
        let v1::AskRequest { node, asked } = request.into_inner();
        let node: NodeName = node.parse().map_err(invalid)?;
        let asked = asked.unwrap_or_default();
        if let Some(Kind::UpgradeAgent(v1::UpgradeAgent { version })) = asked.kind.clone() {
            let (node, operator) = (node.clone(), operator.clone());
            let start = move |keeper: &Keeper| keeper.start_agent_upgrade(&node, &version, &operator);
            with_keeper(&self.keeper, start).await?;
        }
        let limit = if matches!(asked.kind, Some(Kind::RehearseUpgrade(_) | Kind::RehearseRollback(_))) {
            REHEARSAL_LIMIT
        } else {
            ANSWER_LIMIT
        };
        let answered = self.keeper.ask(&node, asked, limit).await;
        let reply = answered.map_err(|error| status(&error))?;
        let done = reply.clone();
        with_keeper(&self.keeper, move |keeper| keeper.record_answer(&node, &done, &operator)).await?;
        Ok(Response::new(v1::AskResponse { reply: Some(reply) }))
    }

    async fn check_coordinator(
        &self,
        request: Request<v1::CheckCoordinatorRequest>,
    ) -> Result<Response<v1::CheckCoordinatorResponse>, Status> {
        caller(&self.keeper, &request, READERS)?;
        Ok(Response::new(with_keeper(&self.keeper, |keeper| Ok(keeper.checkup())).await?))
    }

    async fn notify(
        &self,
        request: Request<v1::NotifyRequest>,
    ) -> Result<Response<v1::NotifyResponse>, Status> {
        let test = request.get_ref().test;
        caller(&self.keeper, &request, if test { &[Role::Operator] } else { READERS })?;
        let destinations = self.notifier.destinations(test).await;
        Ok(Response::new(v1::NotifyResponse { destinations }))
    }

    type ReadStoreStream = store::Records;

    async fn read_store(
        &self,
        request: Request<v1::ReadStoreRequest>,
    ) -> Result<Response<Self::ReadStoreStream>, Status> {
        let operator = operator(&self.keeper, &request, Right::ALL)?;
        tracing::info!(operator, "sending a backup of the coordinator's state to an operator");
        Ok(Response::new(store::records(&self.keeper).await?))
    }

    async fn open_page(
        &self,
        request: Request<v1::OpenPageRequest>,
    ) -> Result<Response<v1::OpenPageResponse>, Status> {
        let peer = caller(&self.keeper, &request, READERS)?;
        let page = self.page.as_ref().ok_or_else(|| {
            Status::failed_precondition(
                "the coordinator's web page is not enabled. Hint: On the coordinator's machine, set \
                 `page-listen` in /etc/liftlock/coordinator.toml and run `systemctl restart liftlock`",
            )
        })?;
        let opened = page.open(peer, &request.get_ref().host);
        let opened = opened.map_err(|error| status(&KeeperError::from(error)))?;
        opened.map(Response::new).ok_or_else(|| {
            Status::failed_precondition(
                "the coordinator could not start its web page yet, and keeps trying. Hint: To see what is \
                 wrong, run `journalctl -u liftlock` on the coordinator's machine",
            )
        })
    }
}

/// Unless `refreshed` is true, adds a hint to a refusal about packages: the nodes' package
/// lists may be outdated.
fn unless_refreshed(refreshed: bool, mut refusal: v1::Refusal) -> v1::Refusal {
    if !refreshed && matches!(refusal.rule.as_str(), "version-not-offered" | "package-lists") {
        refusal.message.push_str(
            ". Note: The nodes' package lists may be outdated, and you do not have permission to update \
             them. Hint: Ask an operator to run `liftlock versions`, which updates the lists",
        );
    }
    refusal
}

/// Returns whether this question makes the agent change its node, or read whole backups or folders.
fn starts_work(asked: &Kind) -> bool {
    match asked {
        Kind::ListBackups(_)
        | Kind::DescribeEtcd(_)
        | Kind::ShowProtectedPaths(_)
        | Kind::DescribeWorkloads(_)
        | Kind::DescribeReplicas(_)
        | Kind::ListCommands(_)
        | Kind::ReadOutput(_)
        | Kind::CheckMachine(_)
        | Kind::DescribeAgent(_)
        | Kind::PreviewAddons(_) => false,
        Kind::PruneBackups(wanted) => !wanted.dry_run,
        Kind::DescribeAgentPackage(wanted) => wanted.refresh,
        Kind::VerifyBackups(_)
        | Kind::CompareProtectedPaths(_)
        | Kind::RehearseSnapshot(_)
        | Kind::RehearseUpgrade(_)
        | Kind::RehearseRollback(_)
        | Kind::StartNewPods(_)
        | Kind::Invite(_)
        | Kind::UpgradeAgent(_) => true,
    }
}

/// Asks every connected agent for new facts. Fails if an agent does not answer.
async fn require_fresh_facts(keeper: &Arc<Keeper>, refresh_packages: bool) -> Result<(), Status> {
    let silent = keeper.require_facts(refresh_packages).await;
    if silent.is_empty() {
        return Ok(());
    }
    let why: Vec<String> = silent.into_iter().map(|refusal| refusal.message).collect();
    Err(Status::failed_precondition(message::joined(&why)))
}

/// Keeps as many of the newest events as fit into the size limit `bytes`. Returns them oldest
/// first.
fn newest_within(bytes: usize, mut events: Vec<v1::HistoryEvent>) -> Vec<v1::HistoryEvent> {
    let mut total = 0;
    let fits = |event: &&v1::HistoryEvent| {
        // Add 8 bytes for the field tag and the length that protobuf writes before each event.
        total += event.encoded_len() + 8;
        total <= bytes
    };
    let kept = events.iter().rev().take_while(fits).count();
    events.split_off(events.len() - kept)
}

/// Parses a string field of a gRPC message. An empty string becomes `None`.
fn optional<T: FromStr<Err: std::error::Error>>(text: &str) -> Result<Option<T>, Status> {
    if text.is_empty() { Ok(None) } else { text.parse().map(Some).map_err(invalid) }
}

pub(super) fn read_conduct(message: Option<v1::Conduct>) -> Result<Conduct, Status> {
    // The error may say that a newer version of Liftlock is needed. Name the coordinator in the
    // message, so that the operator knows which machine to update.
    Conduct::try_from(message.unwrap_or_default()).map_err(|error| {
        Status::invalid_argument(format!("the coordinator rejected the request. Cause: {error}"))
    })
}

pub(super) fn invalid(error: impl std::error::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Converts a join token to an entry of the token list. A revoked token is shown as used, because
/// revoked and used tokens are both invalid.
fn token_entry(id: String, token: TokenRecord) -> v1::TokenEntry {
    v1::TokenEntry {
        id,
        subject: token.subject.to_message().into(),
        used: token.used_for.is_some() || token.revoked,
        revoked: token.revoked,
        expires_at_ms: if token.ssh_key.is_some() { 0 } else { token.expires_at_ms },
        name: token.subject.name,
        scope: token.scope.to_string(),
        ssh_key: token.ssh_key.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_events_are_returned_if_the_history_is_too_large() {
        let event =
            |sequence| v1::HistoryEvent { sequence, text: "x".repeat(1000), ..v1::HistoryEvent::default() };
        let all: Vec<v1::HistoryEvent> = (1..=100).map(event).collect();
        assert_eq!(newest_within(1024 * 1024, all.clone()), all);
        let kept = newest_within(10_500, all);
        assert_eq!((kept.len(), kept.last().map(|event| event.sequence)), (10, Some(100)));
        assert!(v1::HistoryResponse { events: kept }.encoded_len() <= 10_500);
        assert_eq!(newest_within(10, vec![event(1)]), []);
    }
}
