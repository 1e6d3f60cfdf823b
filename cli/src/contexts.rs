//! Named sets of options, in a file of the user's.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Result};
use crate::files;

/// Options for commands that do not have them as arguments or in the environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Context {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) endpoint: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) access_token_file: Option<PathBuf>,
}

/// All contexts of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The name of the one that commands use unless they name another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(rename = "context")]
    pub(crate) all: BTreeMap<String, Context>,
}

/// Where contexts are stored; `variable` reads the environment. `None` for a user without a home.
pub(crate) fn path(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let config = variable("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let config = config.or_else(|| Some(Path::new(&variable("HOME")?).join(".config")))?;
    Some(config.join("tidegate/contexts.toml"))
}

impl Contexts {
    /// None if the file does not exist.
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let fail = |why: String| Failure::usage(format!("contexts in {}: {why}", path.display()));
        match std::fs::read_to_string(path) {
            Ok(text) => toml::from_str(&text).map_err(|error| fail(error.to_string())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(fail(error.to_string())),
        }
    }

    /// Replaces the file.
    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        let fail = |why: String| {
            Failure::failed(format!("cannot write contexts to {}: {why}", path.display()))
        };
        let text = toml::to_string_pretty(self).map_err(|error| fail(error.to_string()))?;
        let folder = path.parent().unwrap_or(path);
        std::fs::create_dir_all(folder).map_err(|error| fail(error.to_string()))?;
        files::replace(path, text.as_bytes())
    }

    /// The context `name`, or the current one; an empty one if there is neither.
    pub(crate) fn choose(&self, name: Option<&str>) -> Result<Context> {
        match name.or(self.current.as_deref()) {
            Some(name) => self.find(name).cloned(),
            None => Ok(Context::default()),
        }
    }

    /// If it does not exist, the failure names those that do.
    pub(crate) fn find(&self, name: &str) -> Result<&Context> {
        self.all.get(name).ok_or_else(|| {
            let known: Vec<_> = self.all.keys().map(String::as_str).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            Failure::usage(format!(
                "there is no context \"{name}\"; there are: {known}; create it with `tidegate \
                 context set`"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_where_other_programs_have_theirs() {
        let path = |variables: &[(&str, &str)]| {
            let find = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.into());
            path(find).map(|it| it.to_string_lossy().into_owned())
        };
        let home = ("HOME", "/home/a");
        let wanted = "/home/a/.config/tidegate/contexts.toml";
        assert_eq!(path(&[home]).as_deref(), Some(wanted));
        let other = path(&[home, ("XDG_CONFIG_HOME", "/etc/a")]);
        assert_eq!(other.as_deref(), Some("/etc/a/tidegate/contexts.toml"));
        let relative = path(&[home, ("XDG_CONFIG_HOME", "a")]);
        assert_eq!(relative.as_deref(), Some(wanted), "a relative path is invalid");
        assert_eq!(path(&[]), None);
    }

    #[test]
    fn contexts_are_read_as_they_were_saved() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/contexts.toml");
        assert_eq!(Contexts::load(&path), Ok(Contexts::default()));
        let context = Context {
            endpoint: vec!["a:7400".to_owned(), "b:7400".to_owned()],
            tls: Some("/certs/ops".into()),
            access_token_file: None,
        };
        let all = [("production 1".to_owned(), context.clone()), ("b".into(), Context::default())];
        let contexts = Contexts { current: Some("b".to_owned()), all: all.into() };
        contexts.save(&path).unwrap();
        assert_eq!(Contexts::load(&path).as_ref(), Ok(&contexts));
        assert_eq!(contexts.choose(Some("production 1")), Ok(context));
        assert_eq!(contexts.choose(None), Ok(Context::default()));
        let failure = contexts.choose(Some("c")).unwrap_err().to_string();
        assert!(failure.contains("there are: b, production 1"), "{failure}");
    }

    #[test]
    fn a_misspelled_option_is_reported_with_its_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("contexts.toml");
        std::fs::write(&path, "[context.a]\nendpoints = [\"a\"]\n").unwrap();
        let failure = Contexts::load(&path).unwrap_err().to_string();
        assert!(failure.contains("line 2") && failure.contains("contexts.toml"), "{failure}");
    }
}
