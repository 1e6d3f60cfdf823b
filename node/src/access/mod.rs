//! Who may call what: callers prove who they are, and `rules.rs` says what each call needs.

mod anonymous;
mod caller;
mod certificate;
mod denials;
mod guard;
mod issuer;
mod logins;
mod peer;
mod rules;
mod throttle;

pub(crate) use self::anonymous::Anonymous;
pub(crate) use self::caller::{Caller, ended_by};
pub(crate) use self::certificate::{
    WARNING as CERTIFICATE_WARNING, keep_certificate, left as certificate_left,
};
pub(crate) use self::guard::{guard, needs_certificate};
pub(crate) use self::peer::{Peer, Presented};

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidegate_connectors::error::Result;
use tokio::time::Instant;
use tonic::Status;

use self::caller::Identity;
use self::issuer::Issuer;
use self::logins::Logins;
use self::throttle::Throttle;
use crate::cluster::Control;
use crate::config::{IssuerConfig, Limits};

/// Over encrypted connections, unless [`Limits::calls_per_second`] is set.
const CALLS_PER_SECOND: u32 = 1000;

/// Decides about every call to this node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Access(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    control: Control,
    /// `None` if no JWTs are accepted.
    issuer: Option<Issuer>,
    anonymous: Mutex<Anonymous>,
    logins: Mutex<Logins>,
    calls: Mutex<Throttle<Identity>>,
    /// As in [`Limits`].
    calls_per_second: Option<u32>,
    denials: Mutex<Throttle<Identity>>,
}

impl Access {
    /// Decides by the grants in the replicated state, with default limits.
    #[must_use]
    pub fn new(control: Control) -> Self {
        Self::with(control, None, &Limits::default())
    }

    /// As [`Access::new`], and accepts JWTs of `issuer`.
    pub(crate) fn open(
        control: Control,
        issuer: Option<IssuerConfig>,
        limits: &Limits,
    ) -> Result<Self> {
        let issuer = issuer.map(Issuer::new).transpose()?;
        Ok(Self::with(control, issuer, limits))
    }

    fn with(control: Control, issuer: Option<Issuer>, limits: &Limits) -> Self {
        let calls_per_second = limits.calls_per_second;
        let denials = Throttle::new(denials::PER_HOUR, Duration::from_hours(1), Instant::now());
        let most = calls_per_second.unwrap_or(CALLS_PER_SECOND);
        let calls = Throttle::new(most, Duration::from_secs(1), Instant::now());
        Self(Arc::new(Shared {
            control,
            issuer,
            anonymous: Mutex::default(),
            logins: Mutex::new(Logins::new(limits.failed_logins_per_minute)),
            calls: Mutex::new(calls),
            calls_per_second,
            denials: Mutex::new(denials),
        }))
    }

    /// Keeps the issuer's keys current for as long as it is polled.
    pub(crate) async fn keep_keys(self) {
        if let Some(issuer) = &self.0.issuer {
            issuer.keep_keys().await;
        }
    }

    fn control(&self) -> &Control {
        &self.0.control
    }

    /// Who has called without a credential.
    pub(crate) fn anonymous(&self) -> MutexGuard<'_, Anonymous> {
        self.0.anonymous.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn logins(&self) -> MutexGuard<'_, Logins> {
        self.0.logins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a call. Fails if it is one too many.
    fn take_call(&self, caller: Identity, is_encrypted: bool) -> std::result::Result<(), Status> {
        let most = self.0.calls_per_second.or(is_encrypted.then_some(CALLS_PER_SECOND));
        let Some(most) = most else { return Ok(()) };
        let mut calls = self.0.calls.lock().unwrap_or_else(PoisonError::into_inner);
        if calls.take(caller, Instant::now()) {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "one caller may make {most} calls per second; call less often, or raise \
             calls-per-second in the [limits] of the node"
        )))
    }
}
