//! Checks whether the role in a client's certificate allows a gRPC call. TLS has already verified
//! the certificate's chain.

use std::sync::Arc;

use liftlock_identity::scope::Right;
use liftlock_identity::subject::{Peer, Role};
use liftlock_keeper::Keeper;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::rpc::status;

/// Returns the client that sent `request`. Fails if the client has no certificate, or if its
/// certificate is revoked.
pub(crate) fn authenticated<T>(keeper: &Keeper, request: &Request<T>) -> Result<Peer, Status> {
    let certificates = request.peer_certs().unwrap_or_default();
    let Some(certificate) = certificates.first() else {
        return Err(Status::unauthenticated(
            "this request needs a client certificate. Hint: An agent gets one with `liftlock-agent join`, \
             and an operator gets one with `liftlock login`",
        ));
    };
    let peer =
        Peer::of_certificate(certificate).map_err(|error| Status::unauthenticated(error.to_string()))?;
    keeper.check_peer(&peer).map_err(|error| status(&error))?;
    Ok(peer)
}

/// Returns the client that sent `request`. Fails if the client is not [`authenticated`], or if its
/// role is not in `roles`.
pub(super) fn caller<T>(keeper: &Keeper, request: &Request<T>, roles: &[Role]) -> Result<Peer, Status> {
    let peer = authenticated(keeper, request)?;
    if roles.contains(&peer.subject.kind) {
        return Ok(peer);
    }
    let allowed: Vec<&str> = roles.iter().map(|role| role.name()).collect();
    Err(Status::permission_denied(format!(
        "permission denied for {}: this action requires the {} role. Hint: Ask an operator for a token \
         with the required role",
        peer.subject,
        allowed.join(" or "),
    )))
}

/// Returns the name of the operator who sent `request`. Fails unless the operator has all these
/// rights.
pub(super) fn operator<T>(
    keeper: &Keeper,
    request: &Request<T>,
    rights: impl IntoIterator<Item = Right>,
) -> Result<String, Status> {
    let peer = caller(keeper, request, &[Role::Operator])?;
    peer.require(rights).map_err(Status::permission_denied)?;
    Ok(peer.subject.name)
}

/// Fails if the client's certificate was revoked while the request waited for the [`Keeper`]. Call
/// this function before sending new tokens. A revocation affects only the tokens that already
/// exist. So without this check, a revoked client could receive new, valid tokens.
pub(super) fn recheck<T>(keeper: &Keeper, request: &Request<T>) -> Result<(), Status> {
    authenticated(keeper, request).map(drop)
}

/// Refuses clients without a valid certificate before the server reads their request. This check
/// allows every role, because every role may use gRPC's health and reflection services. The service
/// for operators checks the client's role separately.
#[derive(Clone)]
pub struct AnyRole(pub Arc<Keeper>);

impl Interceptor for AnyRole {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        caller(&self.0, &request, &[Role::Agent, Role::Operator, Role::Viewer])?;
        Ok(request)
    }
}
