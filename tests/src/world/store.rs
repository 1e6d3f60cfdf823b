//! The stores of items, on the host of the sources.

use std::sync::Arc;

use mongodb::bson::doc;

use super::table::Table;
use super::{Extra, Extras, SOURCE};
use crate::Outcome;
use crate::mongodb_server::Mongodb;
use crate::setup::Setup;

const COLLECTION: &str = "items";

/// Its server is stopped with the last of its clones.
#[derive(Clone, Debug)]
pub enum Store {
    /// A table with a stream.
    DynamoDb(Table),
    /// A collection with post-images, so that every version is exported.
    Mongodb(Arc<Mongodb>),
}

impl Store {
    /// Starts those that are among `extras`, in the network of `source`.
    pub(super) async fn start_all(extras: &Extras, source: &Setup) -> Outcome<Vec<Self>> {
        let at =
            |port: u16| Setup { address: format!("{}:{port}", SOURCE.address()), ..source.clone() };
        let mut stores = Vec::new();
        if extras.has(Extra::Table) {
            stores.push(Self::DynamoDb(Table::start(&at(8000)).await?));
        }
        if extras.has(Extra::Collection) {
            let server = Mongodb::start_at(&source.prefix, &at(27017).address).await;
            server.collection_with_images(COLLECTION).await;
            stores.push(Self::Mongodb(Arc::new(server)));
        }
        Ok(stores)
    }

    /// The name of its export.
    #[must_use]
    pub fn export(&self) -> &'static str {
        match self {
            Self::DynamoDb(_) => "dynamodb",
            Self::Mongodb(_) => "mongodb",
        }
    }

    /// The keys of a `[source]` table that reads it.
    #[must_use]
    pub fn source(&self) -> String {
        match self {
            Self::DynamoDb(table) => table.source(),
            Self::Mongodb(it) => {
                format!("kind = 'mongodb'\nurl = '{}'\ndatabase = 'shop'\n", it.url)
            }
        }
    }

    /// Writes a version of an item, or deletes the item.
    ///
    /// # Errors
    ///
    /// The server's error.
    pub async fn write(&self, id: &str, version: Option<u64>) -> Outcome<()> {
        match (self, version) {
            (Self::DynamoDb(table), Some(version)) => table.put(id, version).await?,
            (Self::DynamoDb(table), None) => table.delete(id).await?,
            (Self::Mongodb(server), Some(version)) => {
                let set = doc! { "$set": { "version": version.cast_signed() } };
                server
                    .collection(COLLECTION)
                    .update_one(doc! { "_id": id }, set)
                    .upsert(true)
                    .await?;
            }
            (Self::Mongodb(server), None) => {
                server.collection(COLLECTION).delete_one(doc! { "_id": id }).await?;
            }
        }
        Ok(())
    }
}
