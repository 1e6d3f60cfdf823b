//! Damages the files of sinks, as another program would.

use std::path::Path;
use std::process::Command;

use tidegate_tests::lake;

/// The key whose rows get each kind of damage; empty for none.
#[derive(Default)]
pub(crate) struct Damage {
    pub(crate) deleted: &'static str,
    pub(crate) changed: &'static str,
    pub(crate) doubled: &'static str,
    /// Only a Delta table has them.
    pub(crate) columns: &'static str,
}

impl Damage {
    /// `kind` is `lake` or `delta`; `folder` has the files of one collection.
    pub(crate) fn parquet(&self, kind: &str, folder: &Path) {
        let Self { deleted, changed, doubled, columns } = self;
        let keys = [
            ("deleted", deleted),
            ("changed", changed),
            ("doubled", doubled),
            ("columns", columns),
        ];
        let output = Command::new(lake::python())
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/readers/damage.py"))
            .args([kind.as_ref(), folder.as_os_str()])
            .args(keys.map(|(what, key)| format!("{what}={key}")))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Of the sink `jsonl`. Only files that are finished may have those keys.
    pub(crate) fn lines(&self, folder: &Path) {
        let paths = std::fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == "jsonl")) {
            let text = std::fs::read_to_string(&path).unwrap();
            let is_of = |line: &str, key: &str| line.contains(&format!(r#""key":"{key}""#));
            let edited = text.split_inclusive('\n').map(|line| match () {
                () if is_of(line, self.deleted) => String::new(),
                () if is_of(line, self.changed) => line.replace(r#""total":"#, r#""total":1"#),
                () if is_of(line, self.doubled) => line.repeat(2),
                () => line.to_owned(),
            });
            let edited: String = edited.collect();
            if edited != text {
                std::fs::write(path, edited).unwrap();
            }
        }
    }
}
