//! The table of grants: what callers may do, and how they prove who they are.

use tidegate_proto::v1::{
    Actor, CallerKind, Grant, GrantPut, GrantRevoke, NodeEncrypts, NodeJoin, Outcome, Role,
};

use super::outcome::{Verdict, conflict, created, done, exists, invalid, not_found};
use super::{At, State};
use crate::keys::Row;

/// More callers than this are better told apart by their role or by an issuer.
const GRANTS_MAX: usize = 10_000;

impl State {
    /// Whether callers need access; otherwise everybody may do everything.
    #[must_use]
    pub fn is_access_required(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.access_required)
    }

    /// Whether only encrypted connections are accepted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.encrypted)
    }

    /// All grants, in the order they were created.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.values()
    }

    /// What the caller of this name may do.
    #[must_use]
    pub fn grant_of(&self, kind: CallerKind, name: &str) -> Option<&Grant> {
        self.grants.values().find(|grant| grant.kind() == kind && grant.name == name)
    }

    /// The token or invitation with this hash.
    #[must_use]
    pub fn grant_with_secret(&self, kind: CallerKind, hash: &[u8]) -> Option<&Grant> {
        self.grants.values().find(|grant| grant.kind() == kind && grant.secret_hash == hash)
    }

    /// Whether `actor` has lost rights. The node that was called has checked them, but possibly by
    /// an earlier state.
    pub(super) fn is_shut_out(&self, actor: &Actor) -> bool {
        let has_access = match self.grant_of(actor.kind(), &actor.name) {
            Some(grant) => {
                let is_replaced = actor.token != 0 && actor.token != grant.id;
                let is_lowered = grant.role() != Role::Unspecified && grant.role() < actor.role();
                !(grant.revoked || is_replaced || is_lowered)
            }
            // It may name a role, or a node.
            None => actor.kind() == CallerKind::Certificate,
        };
        self.is_access_required() && !has_access
    }

    pub(super) fn put_grant(&mut self, at: At, command: GrantPut) -> Verdict {
        let grant = command.grant.unwrap_or_default();
        if grant.name.is_empty() {
            return Err(invalid("a caller needs a name"));
        }
        let known = self.grant_of(grant.kind(), &grant.name).map(|known| known.id);
        let has_secret = !grant.secret_hash.is_empty();
        match (grant.kind(), known) {
            (CallerKind::Unspecified, _) => return Err(invalid("a caller needs a kind")),
            (CallerKind::Certificate | CallerKind::Jwt, Some(id)) => {
                return Ok(self.extend_grant(id, grant));
            }
            (CallerKind::Certificate | CallerKind::Jwt, None) if !has_secret => {}
            (CallerKind::Token, None) if has_secret => {}
            (CallerKind::Token, Some(_)) => {
                return Err(exists(format!(
                    "there is a token {:?} already; choose another name, or revoke that one first",
                    grant.name
                )));
            }
            (CallerKind::Invitation, known) if has_secret => {
                if let Some(id) = known {
                    self.delete_grant(id);
                }
            }
            _ => return Err(invalid("a token or invitation needs a secret, and only these")),
        }
        if self.grants.len() >= GRANTS_MAX {
            let why = format!("there are {GRANTS_MAX} grants already; revoke those not needed");
            return Err(conflict(why));
        }
        let id = at.index;
        self.grants.insert(id, Grant { id, created_ms: at.ms, revoked: false, ..grant });
        self.touch(Row::Grant(id));
        Ok(created(id))
    }

    /// Adds what `more` grants to a caller with a certificate or JWT.
    fn extend_grant(&mut self, id: u64, more: Grant) -> Outcome {
        if let Some(grant) = self.grants.get_mut(&id) {
            if more.role() != Role::Unspecified {
                grant.role = more.role;
            }
            grant.exports.extend(more.exports);
            grant.exports.sort_unstable();
            grant.exports.dedup();
            grant.revoked = false;
            self.touch(Row::Grant(id));
        }
        created(id)
    }

    pub(super) fn revoke_grant(&mut self, at: At, command: GrantRevoke) -> Verdict {
        let kind = command.kind();
        if kind == CallerKind::Certificate && self.nodes().any(|node| node.name == command.name) {
            let name = command.name;
            return Err(conflict(format!(
                "{name} is a node; to shut it out: tidegate node remove {name}"
            )));
        }
        let known = self.grant_of(kind, &command.name).map(|known| known.id);
        match (kind, known) {
            (CallerKind::Certificate | CallerKind::Jwt, known) if !command.name.is_empty() => {
                let id = known.unwrap_or(at.index);
                let (name, created_ms) = (command.name, at.ms);
                let revoked = Grant { id, name, created_ms, revoked: true, ..Grant::default() };
                self.grants.insert(id, Grant { kind: kind.into(), ..revoked });
                self.touch(Row::Grant(id));
            }
            (_, Some(id)) => self.delete_grant(id),
            (_, None) => {
                return Err(not_found(format!("there is no {:?} to revoke", command.name)));
            }
        }
        Ok(done())
    }

    pub(super) fn require_access(&mut self) -> Verdict {
        let cluster = self.cluster.as_mut().filter(|cluster| !cluster.access_required);
        if let Some(cluster) = cluster {
            cluster.access_required = true;
            self.touch(Row::Cluster);
        }
        Ok(done())
    }

    pub(super) fn node_encrypts(&mut self, command: NodeEncrypts) -> Verdict {
        let node = self.nodes.get_mut(&command.node);
        let node = node.ok_or_else(|| not_found(format!("there is no node {}", command.node)))?;
        if !std::mem::replace(&mut node.encrypts, true) {
            self.touch(Row::Node(command.node));
        }
        self.note_encryption();
        Ok(done())
    }

    /// To be called after a node has changed or was removed.
    pub(super) fn note_encryption(&mut self) {
        let encrypted = !self.nodes.is_empty() && self.nodes.values().all(|node| node.encrypts);
        let cluster = self.cluster.as_mut().filter(|cluster| encrypted && !cluster.encrypted);
        if let Some(cluster) = cluster {
            cluster.encrypted = true;
            self.touch(Row::Cluster);
        }
    }

    /// Whether a new node may join: with its invitation, or without one while everybody may do
    /// everything. Nodes that are known may repeat their request. To be asked before the command
    /// goes into the log, so that strangers cannot fill it.
    #[must_use]
    pub fn may_join(&self, command: &NodeJoin) -> bool {
        let is_known = self.nodes.values().any(|node| node.name == command.name);
        is_known || !self.is_access_required() || self.invitation_of(command).is_some()
    }

    fn invitation_of(&self, command: &NodeJoin) -> Option<&Grant> {
        let hash = &command.invitation;
        let found = self.grant_with_secret(CallerKind::Invitation, hash);
        found.filter(|grant| !hash.is_empty() && grant.name == command.name)
    }

    /// Uses up the invitation of a new node. The node that creates the cluster needs none.
    pub(super) fn use_invitation(&mut self, command: &NodeJoin) -> Result<(), Outcome> {
        match self.invitation_of(command).map(|grant| grant.id) {
            Some(id) => self.delete_grant(id),
            None if self.is_access_required() && !self.nodes.is_empty() => {
                return Err(invalid(format!(
                    "node {:?} was not invited, or has used its invitation; on a machine with \
                     access, run: tidegate node invite {:?} HOST",
                    command.name, command.name
                )));
            }
            None => {}
        }
        Ok(())
    }

    fn delete_grant(&mut self, id: u64) {
        self.grants.remove(&id);
        self.touch(Row::Grant(id));
    }
}
