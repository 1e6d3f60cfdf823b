//! Grants, tokens and invitations.

use std::time::Duration;

use tidegate_proto::v1::{
    AnonymousCaller, CallerKind, CreateTokenRequest, Grant, GrantAccessRequest, GrantPut,
    GrantRevoke, InviteNodeRequest, ListAccessRequest, ListAccessResponse, Node, NodeState,
    RevokeAccessRequest, Role, command,
};
use tidegate_raft_store::State;
use tokio::time::timeout;
use tonic::{Request, Status};

use crate::access::{Access, Caller, Peer};
use crate::clock;
use crate::cluster::Control;
use crate::config::address::join;
use crate::secret;

/// How long an invitation is valid.
const INVITATION_MS: i64 = 3_600_000;
/// How long another node may take to report its callers.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// The port of the first node on a machine.
const PORT: u16 = 7400;

/// Who may do what, and who has called without a credential.
pub(super) async fn list(
    control: &Control,
    access: &Access,
    request: ListAccessRequest,
) -> ListAccessResponse {
    let (grants, required, name, others) = control.read(|state| {
        let shown = |grant: &Grant| Grant { secret_hash: Vec::new().into(), ..grant.clone() };
        let name = state.node(control.node().0).map_or_else(String::new, |node| node.name.clone());
        let others = state.nodes().filter(|node| node.id != control.node().0);
        let others: Vec<Node> = others.cloned().collect();
        (state.grants().map(shown).collect(), state.is_access_required(), name, others)
    });
    let mut answer = ListAccessResponse {
        grants,
        required,
        anonymous: anonymous(access, &name),
        silent: Vec::new(),
    };
    if !request.this_node {
        let asked = others.iter().map(|node| ask(control, node));
        for (node, heard) in others.iter().zip(futures::future::join_all(asked).await) {
            match heard {
                Some(callers) => answer.anonymous.extend(callers),
                None => answer.silent.push(node.name.clone()),
            }
        }
    }
    answer.anonymous.sort_by_key(|caller| std::cmp::Reverse(caller.last_ms));
    answer
}

fn anonymous(access: &Access, node: &str) -> Vec<AnonymousCaller> {
    let anonymous = access.anonymous();
    let callers = anonymous.calls().map(|(address, call)| AnonymousCaller {
        address: address.to_string(),
        method: call.method.trim_start_matches("/tidegate.v1.").to_owned(),
        last_ms: call.at_ms,
        node: node.to_owned(),
    });
    callers.collect()
}

/// The callers of another node; `None` if it does not answer.
async fn ask(control: &Control, node: &Node) -> Option<Vec<AnonymousCaller>> {
    if node.state() != NodeState::Up {
        return None;
    }
    let mut client = control.peers().admin(&node.address).ok()?;
    let asked = client.list_access(ListAccessRequest { this_node: true });
    let answer = timeout(ANSWER_WAIT, asked).await.ok()?.ok()?;
    Some(answer.into_inner().anonymous)
}

/// Fails unless requiring access would keep strangers out, and let an admin in.
pub(super) fn may_require<T>(control: &Control, request: &Request<T>) -> Result<(), Status> {
    if !control.is_encrypted() {
        return Err(Status::failed_precondition(
            "while plain text is accepted, everybody can pass for a node; first restart all nodes \
             with --tls, and finish the last upgrade",
        ));
    }
    if !request.extensions().get().is_some_and(Caller::is_proven_admin) {
        return Err(Status::failed_precondition(
            "call this as an admin, with a certificate or token: otherwise nobody might be able to \
             change anything afterwards",
        ));
    }
    Ok(())
}

/// Fails if the answer to `request` would travel as plain text.
pub(super) fn may_send_secret<T>(request: &Request<T>) -> Result<(), Status> {
    if request.extensions().get::<Peer>().is_some_and(|peer| peer.is_encrypted) {
        return Ok(());
    }
    Err(Status::failed_precondition(
        "the answer is a secret, and this connection is not encrypted; use https:// with a node \
         that has a certificate: see `tidegate cert --help`",
    ))
}

/// The command that grants something to a caller with a certificate or JWT.
pub(super) fn grant(request: GrantAccessRequest) -> Result<command::Kind, Status> {
    let kind = match request.kind() {
        CallerKind::Unspecified => CallerKind::Certificate.into(),
        CallerKind::Certificate | CallerKind::Jwt => request.kind,
        CallerKind::Token | CallerKind::Invitation => {
            return Err(Status::invalid_argument("what a token may do is set when it is created"));
        }
    };
    let GrantAccessRequest { name, role, exports, .. } = request;
    if role == i32::from(Role::Unspecified) && exports.is_empty() {
        return Err(Status::invalid_argument("grant a role, the feed of an export, or both"));
    }
    Ok(put(Grant { kind, name: name_of(name)?, role, exports, ..Grant::default() }))
}

/// The command that takes everything from a caller.
pub(super) fn revoke(request: RevokeAccessRequest) -> Result<command::Kind, Status> {
    let RevokeAccessRequest { kind, name } = request;
    Ok(command::Kind::GrantRevoke(GrantRevoke { kind, name: name_of(name)? }))
}

/// Refuses a secret in place of a name: names are stored and shown.
fn name_of(name: String) -> Result<String, Status> {
    if secret::without_tokens(&name) == name {
        return Ok(name);
    }
    Err(Status::invalid_argument(
        "this is a token itself, not the name of a caller; `tidegate access list` shows the names",
    ))
}

/// The command that creates a token.
pub(super) fn token(request: CreateTokenRequest, token: &str) -> Result<command::Kind, Status> {
    let CreateTokenRequest { name, role, exports, expires_after_s } = request;
    if role == i32::from(Role::Unspecified) && exports.is_empty() {
        return Err(Status::invalid_argument(
            "a token needs a role, the feed of an export, or both",
        ));
    }
    let lives_ms = i64::try_from(expires_after_s.saturating_mul(1000)).unwrap_or(i64::MAX);
    let expires_ms = if lives_ms == 0 { 0 } else { clock::now_ms().saturating_add(lives_ms) };
    let (kind, secret_hash) = (CallerKind::Token.into(), secret::hash(token.as_bytes()));
    let name = name_of(name)?;
    Ok(put(Grant { kind, name, role, exports, secret_hash, expires_ms, ..Grant::default() }))
}

/// The command that invites a node.
pub(super) fn invitation(
    state: &State,
    request: &InviteNodeRequest,
    port: u16,
    secret: &[u8],
) -> Result<command::Kind, Status> {
    if request.name.is_empty() || request.host.is_empty() {
        return Err(Status::invalid_argument("an invitation needs the node's name and host"));
    }
    if state.nodes().any(|node| node.name == request.name) {
        let why = format!("there is a node {:?} already; choose another name", request.name);
        return Err(Status::already_exists(why));
    }
    Ok(put(Grant {
        kind: CallerKind::Invitation.into(),
        name: request.name.clone(),
        address: join(&request.host, port),
        secret_hash: secret::hash(secret),
        expires_ms: clock::now_ms() + INVITATION_MS,
        ..Grant::default()
    }))
}

/// A port for an invited node that no other has or was promised: several may run on one machine.
pub(super) fn free_port(state: &State, request: &InviteNodeRequest) -> u16 {
    let taken = |port: u16| {
        let invited =
            state.grants().filter(|it| it.name != request.name && !clock::has_ended(it.expires_ms));
        let mut addresses =
            state.nodes().map(|it| &it.address).chain(invited.map(|it| &it.address));
        let address = join(&request.host, port);
        addresses.any(|other| *other == address)
    };
    (PORT..PORT + 100).find(|port| !taken(*port)).unwrap_or(PORT)
}

fn put(grant: Grant) -> command::Kind {
    command::Kind::GrantPut(GrantPut { grant: Some(grant) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::test_state::Sample;

    #[test]
    fn nodes_that_are_invited_to_one_machine_get_different_ports() {
        let mut sample = Sample::new(&["here"]);
        let invited =
            [("b", "one"), ("c", "one"), ("b", "one"), ("d", "two")].map(|(name, host)| {
                let request = InviteNodeRequest { name: name.to_owned(), host: host.to_owned() };
                let port = free_port(&sample.state, &request);
                sample.apply(invitation(&sample.state, &request, port, name.as_bytes()).unwrap());
                port
            });
        assert_eq!(invited, [7400, 7401, 7400, 7400]);
    }
}
