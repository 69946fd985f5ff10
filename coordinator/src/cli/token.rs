//! `liftlock token create|list|revoke`

mod nodes;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use liftlock_identity::scope::{NodeRole, Right, Scope};
use liftlock_identity::token::MAX_TTL_SECONDS;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{
    CreateTokenRequest, ListTokensRequest, RegisterKeyRequest, RegisterKeyResponse, RevokeTokenRequest,
    Subject, TokenEntry,
};
use liftlock_view::format::Format;
use liftlock_view::time::format_timestamp;
use liftlock_view::tokens::{NewTokenView, RegisteredKeyView, TokensView};

use crate::cli::CliContext;
use crate::cli::duration::parse_seconds;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::node_list::{self, NodeList};
use crate::cli::output::{self, OutputArgs};
use crate::cli::signing_key::SigningKey;

/// Options of `token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    #[command(subcommand)]
    verb: TokenVerb,
}

#[derive(Debug, Subcommand)]
enum TokenVerb {
    /// Create a join token that works once.
    ///
    /// With the token, an agent or a person gets a certificate from the coordinator. The token is
    /// printed only once, and the coordinator does not store it.
    Create(CreateArgs),
    /// List the tokens, without their secrets.
    List(OutputArgs),
    /// Revoke a token.
    ///
    /// If the token was already used, Liftlock also revokes the certificates of the token's node or
    /// user. If the token belongs to an operator other than yourself, Liftlock also revokes the
    /// unused tokens that this operator has created.
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
struct CreateArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    /// With --all-nodes: the kubeconfig to use for listing the Nodes.
    #[arg(long, value_name = "FILE", default_value = "/etc/kubernetes/admin.conf", requires = "all_nodes")]
    kubeconfig: PathBuf,
    /// The role of the nodes: control-plane or worker. The coordinator accepts facts about the
    /// cluster only from control planes. [default: the role that the node's agent reports when it
    /// first connects]
    #[arg(long, value_name = "ROLE", conflicts_with_all = ["operator", "viewer", "all_nodes"])]
    role: Option<NodeRole>,
    /// With --operator: the operator's rights. `rollouts` allows upgrading existing nodes and
    /// running other tasks on them, such as verifying a backup. `membership` allows adding and
    /// removing nodes. `tokens` allows managing join tokens. [default: all three]
    #[arg(long, value_name = "RIGHT,…", value_delimiter = ',', conflicts_with_all = ["node", "nodes", "nodes_file", "all_nodes", "viewer"])]
    rights: Vec<Right>,
    /// With --operator or --viewer: register this public SSH key instead of creating a token. Its
    /// owner can log in with it until you revoke it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["node", "nodes", "nodes_file", "all_nodes", "ttl"])]
    public_key: Option<PathBuf>,
    /// How long the token is valid, such as 30m or 2h; at most 7 days.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_lifetime)]
    ttl: u32,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct SubjectArgs {
    /// Create a token for the agent on the node NAME, and print only the token. NAME must be the
    /// name of the Kubernetes Node.
    #[arg(long, value_name = "NAME")]
    node: Option<NodeName>,
    /// Create a token for each of these nodes, such as cp1,cp2,w1. Prints one line for each node:
    /// the command that connects its agent.
    #[arg(long, value_name = "NAMES", value_parser = node_list::parse_comma_separated)]
    nodes: Option<NodeList>,
    /// Like --nodes, but reads the names from this file; `-` is standard input. One name per line,
    /// at most 5000 names.
    #[arg(long, value_name = "FILE")]
    nodes_file: Option<PathBuf>,
    /// Like --nodes, but creates a token for every Node of the cluster that has no enrolled agent
    /// yet.
    #[arg(long)]
    all_nodes: bool,
    /// Create a token for this person or program, such as alice. Use --rights to set what the token
    /// allows.
    #[arg(long, value_name = "NAME")]
    operator: Option<String>,
    /// Create a token for this person or program, such as bob, with read-only access.
    #[arg(long, value_name = "NAME")]
    viewer: Option<String>,
}

#[derive(Debug, Args)]
struct RevokeArgs {
    /// The token's id, as `liftlock token list` shows it. Or the name of a node or a user, to revoke
    /// all their tokens, SSH keys and certificates.
    #[arg(value_name = "ID|NAME")]
    id: String,
    /// Confirm that the token's node is switched off or isolated from the cluster. This option is
    /// required while Liftlock may be changing that node. Liftlock then marks the node's unfinished
    /// upgrade as failed, and halts the rollout.
    #[arg(long)]
    fenced: bool,
}

/// Parses the lifetime of a token, such as `30m` or `2h`, and returns it in seconds.
fn parse_lifetime(text: &str) -> Result<u32, String> {
    let seconds = parse_seconds(text).map_err(|error| error.to_string())?;
    if seconds > MAX_TTL_SECONDS {
        return Err("a join token can be valid for at most 7 days".to_owned());
    }
    Ok(seconds)
}

pub(crate) async fn run(context: &CliContext, args: TokenArgs) -> Result<Exit, CliError> {
    match args.verb {
        TokenVerb::Create(args) => create(context, args).await,
        TokenVerb::List(args) => list(context, args).await,
        TokenVerb::Revoke(args) => revoke(context, args).await,
    }
}

async fn create(context: &CliContext, args: CreateArgs) -> Result<Exit, CliError> {
    let nodes = match &args.subject {
        SubjectArgs { nodes: Some(nodes), .. } => nodes.clone(),
        SubjectArgs { nodes_file: Some(file), .. } => node_list::read(file)?,
        SubjectArgs { all_nodes: true, .. } => nodes::without_agent(context, &args.kubeconfig).await?,
        _ => return create_one(context, args).await,
    };
    nodes::invite(context, nodes, &args.scope(), args.ttl, args.output).await
}

async fn create_one(context: &CliContext, args: CreateArgs) -> Result<Exit, CliError> {
    let scope = args.scope();
    let (subject, name) = args.subject.subject()?;
    if let Some(file) = &args.public_key {
        let ssh_key = SigningKey::read(file)?.fingerprint;
        let request = RegisterKeyRequest { subject: subject.into(), name, scope, ssh_key };
        let answer = context.connect_options.connect().await?.register_key(request).await?;
        let RegisterKeyResponse { id, coordinator, ca_sha256 } = answer.into_inner();
        output::note("Registered the key. Its owner logs in once with this command:");
        return context.show(&RegisteredKeyView { id, coordinator, ca_sha256 }, args.output);
    }
    let request = CreateTokenRequest {
        subject: subject.into(),
        name: name.clone(),
        ttl_seconds: args.ttl,
        scope: scope.clone(),
    };
    let answer = context.connect_options.connect().await?.create_token(request).await?.into_inner();
    nodes::check_scope(&answer, &scope)?;
    let view = NewTokenView::from(answer);
    context.show(&view, args.output)?;
    if args.output.output == Format::Table {
        output::note(&format!(
            "The token works once, until {}. {}",
            format_timestamp(view.expires_at),
            match subject {
                Subject::Node => format!(
                    "On {name}, write the token to /etc/liftlock/join-token (mode 0600) and start \
                     liftlock-agent."
                ),
                _ => "Use the token with `liftlock login --token-file FILE --coordinator URL`.".to_owned(),
            }
        ));
    }
    Ok(Exit::Done)
}

impl CreateArgs {
    /// Returns the scope of the new tokens as text: the value of `--role` or `--rights`. The text
    /// is empty if neither option was given.
    fn scope(&self) -> String {
        self.role
            .map_or_else(|| Scope::Rights(self.rights.iter().copied().collect()), Scope::Node)
            .to_string()
    }
}

impl SubjectArgs {
    fn subject(self) -> Result<(Subject, String), CliError> {
        match (self.node, self.operator, self.viewer) {
            (Some(node), _, _) => Ok((Subject::Node, node.into())),
            (_, Some(operator), _) => Ok((Subject::Operator, operator)),
            (_, _, Some(viewer)) => Ok((Subject::Viewer, viewer)),
            _ => Err(CliError::Usage(
                "give one of --node, --nodes, --nodes-file, --all-nodes, --operator and --viewer".to_owned(),
            )),
        }
    }
}

async fn list(context: &CliContext, args: OutputArgs) -> Result<Exit, CliError> {
    let tokens =
        context.connect_options.connect().await?.list_tokens(ListTokensRequest {}).await?.into_inner();
    context.show(&TokensView::from(tokens), args)
}

async fn revoke(context: &CliContext, args: RevokeArgs) -> Result<Exit, CliError> {
    let RevokeArgs { id, fenced } = args;
    let mut client = context.connect_options.connect().await?;
    let tokens = client.list_tokens(ListTokensRequest {}).await?.into_inner().tokens;
    for id in ids_of(&id, &tokens)? {
        let entry = tokens.iter().find(|token| token.id == id);
        let owner = entry.map_or_default(|token| format!(" of {}", token.name));
        let request = RevokeTokenRequest { id: id.to_owned(), fenced, unused: Vec::new() };
        let answer = client.revoke_token(request).await?.into_inner();
        output::note(&format!(
            "Revoked token {id}{owner}. If an agent or a user has already used this token, their certificates are \
             revoked, too."
        ));
        if let Some(key) = entry.map(|token| &token.ssh_key).filter(|key| !key.is_empty()) {
            output::note(&format!(
                "If the agents accept this SSH key for signing, also run `liftlock install --remove-key {key}`."
            ));
        }
        if !answer.ended.is_empty() {
            output::note(&answer.ended);
        }
    }
    Ok(Exit::Done)
}

/// The tokens to revoke for an id or a name. One used token stands for all used ones. It comes last,
/// because it ends the login of an operator who revokes their own name.
fn ids_of<'a>(named: &'a str, tokens: &'a [TokenEntry]) -> Result<Vec<&'a str>, CliError> {
    let own: Vec<&TokenEntry> = tokens.iter().filter(|token| token.name == named).collect();
    if own.is_empty() || tokens.iter().any(|token| token.id == named) {
        return Ok(vec![named]);
    }
    let valid = || own.iter().filter(|token| !token.revoked);
    let kinds: BTreeSet<i32> = valid().map(|token| token.subject).collect();
    let (unused, used) = (valid().filter(|token| !token.used), valid().find(|token| token.used));
    match kinds.len() {
        0 => Err(CliError::NotFound(format!("all tokens of {named} are revoked already"))),
        1 => Ok(unused.chain(used).map(|token| token.id.as_str()).collect()),
        _ => Err(CliError::Usage(format!(
            "{named} has tokens of more than one kind, such as a node's and an operator's. Hint: Give an id from \
             `liftlock token list`"
        ))),
    }
}
