//! The collections that exist now, and their sizes.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use mongodb::bson::rawdoc;

use super::client::Client;
use super::config::{INTERNAL, refuse};
use super::errors::Failure;
use super::selection::Selection;
use crate::bson::{Document, Malformed};
use crate::error::Result;

/// Requests at a time, where each collection needs one.
pub(super) const REQUESTS_MAX: usize = 8;

/// What a selection matches, by the export's names.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// Sorted.
    pub(super) collections: Vec<String>,
    /// Views and time series, which have no change stream; each with what it is.
    pub(super) left_out: Vec<String>,
}

/// The server's estimates; 0 where it has none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) documents: u64,
    pub(super) bytes: u64,
    /// Of a capped collection.
    pub(super) bytes_max: u64,
}

/// Fails if the selection has the very name of a view or a time series.
pub(super) async fn list(client: &Client, selection: &Selection) -> Result<Catalog> {
    let mut catalog = Catalog::default();
    for database in databases(client, selection).await? {
        let action = format!("list the collections of {database}");
        let command = rawdoc! { "listCollections": 1, "nameOnly": true };
        for entry in client.all(&action, &database, command).await? {
            let entry = Document::new(&entry)?;
            let collection = entry.get("name").text().ok_or(Malformed)?;
            let Some(name) = selection.name(&database, collection) else { continue };
            match entry.get("type").text().unwrap_or("collection") {
                "collection" => catalog.collections.push(name.into_owned()),
                kind if selection.include.iter().any(|pattern| *pattern == name) => {
                    return Err(refuse(format!(
                        "{name} is a {kind}, which has no change stream; remove it from `collections`"
                    )));
                }
                kind => catalog.left_out.push(format!("{name} ({kind})")),
            }
        }
    }
    catalog.collections.sort_unstable();
    Ok(catalog)
}

async fn databases(client: &Client, selection: &Selection) -> Result<Vec<String>> {
    if let Some(only) = &selection.database {
        return Ok(vec![only.clone()]);
    }
    // By default, a user who may not see all would silently get some.
    let command = rawdoc! { "listDatabases": 1, "nameOnly": true, "authorizedDatabases": false };
    let reply = client.run("list the databases", "admin", command).await?;
    let mut names = Vec::new();
    for entry in Document::new(&reply)?.get("databases").document().ok_or(Malformed)?.elements() {
        let name = entry?.value.get("name").text().ok_or(Malformed)?;
        names.extend((!INTERNAL.contains(&name)).then(|| name.to_owned()));
    }
    Ok(names)
}

/// Whether its documents are stored by `_id`, without an index. `false` if it does not exist.
pub(super) async fn is_clustered(
    client: &Client,
    database: &str,
    collection: &str,
) -> Result<bool, Failure> {
    let command = rawdoc! { "listCollections": 1, "filter": { "name": collection } };
    let found = client.all(&format!("get the options of {collection}"), database, command).await?;
    let Some(entry) = found.first() else { return Ok(false) };
    Ok(Document::new(entry)?.get("options").get("clusteredIndex").document().is_some())
}

/// Of the selected collections, sorted by name.
pub(super) async fn sizes(client: &Client, selection: &Selection) -> Result<Vec<(String, Size)>> {
    let named = |name: String| async move {
        let (database, collection) = selection.namespace(&name);
        size(client, database, collection).await.map(|size| (name, size))
    };
    let names = list(client, selection).await?.collections;
    stream::iter(names).map(named).buffered(REQUESTS_MAX).try_collect().await
}

pub(super) async fn size(client: &Client, database: &str, collection: &str) -> Result<Size> {
    let command = rawdoc! { "collStats": collection };
    let reply = client.run(&format!("get the size of {collection}"), database, command).await;
    if reply.as_ref().is_err_and(Failure::is_denial) {
        return Ok(Size::default());
    }
    let reply = reply?;
    let reply = Document::new(&reply)?;
    let number = |name| reply.get(name).whole().and_then(|it| it.try_into().ok()).unwrap_or(0);
    Ok(Size { documents: number("count"), bytes: number("size"), bytes_max: number("maxSize") })
}
