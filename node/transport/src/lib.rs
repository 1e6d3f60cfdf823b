//! Encrypted connections between the programs of Tidegate, and the certificates behind them.
//!
//! [`Files`] names a program's files, [`Tls`] has what they contain now, and [`Connector`] opens
//! connections with it. [`Authority`] issues certificates for users without an authority of their
//! own.

mod authority;
mod certificate;
mod connector;
mod error;
mod files;
mod invitation;
mod pem;
mod stream;
mod text;
mod tls;

#[cfg(test)]
mod tests;

pub use crate::authority::{Authority, Issued, Subject};
pub use crate::certificate::{Certificate, Role};
pub use crate::connector::{Connector, Plain};
pub use crate::error::{Error, Result};
pub use crate::files::{Files, OwnFiles};
pub use crate::invitation::{Invitation, InvitedIdentity};
pub use crate::stream::Stream;
pub use crate::text::read_secret;
pub use crate::tls::{Protocol, Tls, TrustedClients};
