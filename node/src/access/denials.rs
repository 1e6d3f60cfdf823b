//! Records in the audit trail what known callers have tried without the right to.

use std::sync::PoisonError;

use tidegate_proto::v1::{Audited, command};
use tidegate_transport::Role;
use tokio::time::Instant;

use crate::access::rules::{Rule, rule};
use crate::access::{Access, Caller};

/// Of one caller at one node; further ones are only counted, so that nobody can fill the trail.
pub(super) const PER_HOUR: u32 = 60;

impl Access {
    /// Records in the background that `caller` was refused at `path`, if that is for operators or
    /// admins. Without a leader, the entry is lost.
    pub(super) fn record_denial(&self, caller: &Caller, path: &str) {
        if !matches!(rule(path), Some(Rule::Role(Role::Operator | Role::Admin))) {
            return;
        }
        let actor = Some(caller.actor());
        let mut denials = self.0.denials.lock().unwrap_or_else(PoisonError::into_inner);
        if !denials.take(caller.identity(), Instant::now()) {
            return;
        }
        let act = format!("call {}", path.trim_start_matches("/tidegate.v1."));
        let denial = command::Kind::Audited(Box::new(Audited { command: None, actor, act }));
        let control = self.control().clone();
        tokio::spawn(async move {
            if let Err(error) = control.propose(denial).await {
                tracing::warn!(error = %error, "could not record a refused call");
            }
        });
    }
}
