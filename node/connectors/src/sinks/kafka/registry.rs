//! A client for Confluent's API of schema registries.

use reqwest::{Client, Method, StatusCode};
use rustls::ClientConfig;
use serde_json::{Value, json};

use super::config::KafkaConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::resolve;
use crate::kit::tls::{self, TlsSettings};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// Characters of the registry's explanation that an error repeats.
const MESSAGE_MAX: usize = 400;

pub(super) struct Registry {
    client: Client,
    url: String,
    login: Option<(String, String)>,
}

impl Registry {
    /// `None` if the sink has none. Sends nothing yet.
    pub(super) fn new(config: &KafkaConfig) -> Result<Option<Self>> {
        let Some(url) = &config.registry else { return Ok(None) };
        let url = resolve(url)?.trim().trim_end_matches('/').to_owned();
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(Error::new(
                ErrorKind::Config,
                "`registry` must begin with https:// or http://",
            ));
        }
        let files =
            TlsSettings { ca_file: config.registry_ca_file.as_deref(), ..TlsSettings::default() };
        let tls = ClientConfig::clone(&files.open("the schema registry")?.config());
        let client =
            Client::builder().tls_backend_preconfigured(tls).timeout(config.connect_timeout());
        let client = client.build().map_err(|error| {
            Error::new(ErrorKind::Config, "set up the connection to the schema registry")
                .because(error)
        })?;
        let login = match (&config.registry_user, &config.registry_password) {
            (Some(user), Some(password)) => Some((resolve(user)?, resolve(&password.0)?)),
            _ => None,
        };
        Ok(Some(Self { client, url, login }))
    }

    /// Returns the id of the schema of a topic's values. A repeat returns the same.
    pub(super) async fn register(&self, topic: &str, kind: &str, schema: &str) -> Result<u32> {
        let body = json!({ "schemaType": kind, "schema": schema }).to_string();
        let doing = format!("register a schema for {topic}-value");
        let path = format!("subjects/{topic}-value/versions");
        let answer = self.call(Method::POST, &path, body, &doing).await?;
        let id = answer["id"].as_u64().and_then(|id| id.try_into().ok());
        id.ok_or_else(|| Error::new(ErrorKind::Config, format!("{doing}: the answer has no id")))
    }

    /// The text of the schema with this id.
    pub(super) async fn schema(&self, id: u32) -> Result<String> {
        let (path, doing) = (format!("schemas/ids/{id}"), format!("read the schema {id}"));
        let answer = self.call(Method::GET, &path, String::new(), &doing).await?;
        Ok(answer["schema"].as_str().unwrap_or_default().to_owned())
    }

    pub(super) async fn check(&self) -> Result<String> {
        let answer =
            self.call(Method::GET, "config", String::new(), "ask the schema registry").await?;
        Ok(format!(
            "answers; compatibility: {}",
            answer["compatibilityLevel"].as_str().unwrap_or("unknown")
        ))
    }

    async fn call(&self, method: Method, path: &str, body: String, doing: &str) -> Result<Value> {
        let mut request = self.client.request(method, format!("{}/{path}", self.url));
        if let Some((user, password)) = &self.login {
            request = request.basic_auth(user, Some(password));
        }
        let answered = async {
            let response = request.header("content-type", MEDIA_TYPE).body(body).send().await?;
            Ok((response.status(), response.bytes().await?))
        };
        let (status, text) =
            answered.await.map_err(|error: reqwest::Error| match tls::cause(&error) {
                Some(cause) => Error::new(ErrorKind::Config, doing).because(cause.clone()),
                None => Error::new(ErrorKind::Unavailable, doing).because(error.without_url()),
            })?;
        let answer = serde_json::from_slice(&text).unwrap_or(Value::Null);
        if status.is_success() && answer.is_object() {
            return Ok(answer);
        }
        let message =
            String::from_iter(answer["message"].as_str().unwrap_or("").chars().take(MESSAGE_MAX));
        let (kind, advice) = explain(status);
        Err(Error::new(kind, format!("{doing}: {advice} ({status}) {message}").trim_end()))
    }
}

fn explain(status: StatusCode) -> (ErrorKind, &'static str) {
    match status.as_u16() {
        401 | 403 => (
            ErrorKind::Config,
            "not permitted; check `registry-user`, `registry-password` and their rights",
        ),
        409 => (
            ErrorKind::Config,
            "it is not compatible with the subject's earlier ones; undo the change of [schema], or \
             use another `topic`",
        ),
        422 => (ErrorKind::Config, "the registry does not take it"),
        408 | 429 | 500.. => (ErrorKind::Unavailable, "the registry is busy or failing"),
        _ => (
            ErrorKind::Config,
            "`registry` must be the address of Confluent's API, which /subjects follows",
        ),
    }
}
