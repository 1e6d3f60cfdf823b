//! Checks whether a store can keep two owners apart.

use tidegate_proto::v1::Check;

use super::{Address, CreateOutcome, Store};
use crate::error::{ErrorKind, Result};
use crate::kit::clock;
use crate::sinks::config::check_result;

/// How many races a check runs.
const RACES: u32 = 3;

impl Address<'_> {
    pub(in crate::sinks) async fn check(&self) -> Check {
        let tried = async { race_owners(&Store::open(self)?).await };
        match tried.await {
            Ok(CreateOutcome::Existed) => {
                check_result(self.kind, Ok("writes, and refuses a second owner".to_owned()))
            }
            Ok(CreateOutcome::Created) => Check {
                remedy: "use a store that supports them".to_owned(),
                ..check_result(self.kind, Err("ignores conditional writes".to_owned()))
            },
            Err(error) => check_result(self.kind, Err(error.to_string())),
        }
    }

    /// Whether this node reaches the store.
    pub(in crate::sinks) async fn answers(&self) -> bool {
        let Ok(store) = Store::open(self) else { return false };
        store.probe().await.is_ok()
    }
}

/// Races several requests to create a file, a few times. Returns the outcome of a later request:
/// `Existed` if the store can keep owners apart.
async fn race_owners(store: &Store) -> Result<CreateOutcome> {
    for race in 0..RACES {
        let path = format!(".tidegate-check-{}-{race}", clock::now_ms());
        let second = match store.create_racing(&path, "check".into()).await {
            Ok(_) => store.create(&path, "check".into()).await,
            Err(error) if error.kind() == ErrorKind::Config => Err(error),
            Err(error) => return Err(error),
        };
        let deleted = store.delete(&path).await;
        if second? == CreateOutcome::Created {
            return Ok(CreateOutcome::Created);
        }
        deleted?;
    }
    Ok(CreateOutcome::Existed)
}
