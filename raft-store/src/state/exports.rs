//! The table of exports.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_proto::v1::{
    Export, ExportDelete, ExportPut, ExportSetRate, ExportSetState, ExportState, Outcome,
};

use super::outcome::{Verdict, conflict, created, done, exists, invalid, not_found};
use super::windows::carried_over;
use super::{At, State};
use crate::keys::Row;

impl State {
    /// Returns the new version.
    pub(super) fn put_export(&mut self, at: At, command: ExportPut) -> Verdict {
        check(&command)?;
        let known = self.exports.values().find(|export| export.name == command.name);
        let has_windows = command.windows;
        let mut export = match known {
            None if command.replaces == 0 => new_export(at, command),
            None => return Err(no_export(&command.name)),
            Some(known) => updated(known, at, command)?,
        };
        export.windowing = carried_over(known, &export, has_windows);
        assert!(export.version == at.index, "a version is the index that made it");
        let id = export.id;
        let widened = known.map(|known| widened(known, &export)).transpose()?;
        self.forget_sinks(&export);
        self.exports.insert(id, export);
        self.fill_widened(id, &widened.unwrap_or_default());
        self.touch(Row::Export(id));
        self.clear_failures(id);
        Ok(created(at.index))
    }

    /// Activating an export, even one that is active, restarts its failed shards: the operator has
    /// repaired what their failures named.
    pub(super) fn set_export_state(&mut self, command: &ExportSetState) -> Verdict {
        if command.state() == ExportState::Unspecified {
            return Err(invalid("an export must be active or paused"));
        }
        let export = self.exports.values_mut().find(|export| export.name == command.name);
        let export = export.ok_or_else(|| no_export(&command.name))?;
        let id = export.id;
        if export.state != command.state {
            export.state = command.state;
            self.touch(Row::Export(id));
        }
        if command.state() == ExportState::Active {
            self.clear_failures(id);
        }
        Ok(done())
    }

    pub(super) fn set_export_rate(&mut self, command: &ExportSetRate) -> Verdict {
        let export = self.exports.values_mut().find(|export| export.name == command.name);
        let export = export.ok_or_else(|| no_export(&command.name))?;
        if export.rate != command.rate {
            export.rate = command.rate;
            let id = export.id;
            self.touch(Row::Export(id));
        }
        Ok(done())
    }

    /// Deletes everything else that the state has of it as well.
    pub(super) fn delete_export(&mut self, command: &ExportDelete) -> Verdict {
        let export = self.export_named(&command.name).ok_or_else(|| no_export(&command.name))?;
        let id = export.id;
        self.exports.remove(&id);
        self.touch(Row::Export(id));
        self.delete_letters(id, |_| true);
        self.delete_subscriptions(id);
        self.delete_erasures(id);
        self.delete_shards(id);
        self.delete_schemas(id);
        self.forget_windows(id, u64::MAX, &BTreeSet::new());
        Ok(done())
    }

    /// Removes the writers and delivered checkpoints of sinks that `export`, which is not in the
    /// table yet, no longer has or has with another kind.
    fn forget_sinks(&mut self, export: &Export) {
        let before = self.exports.get(&export.id);
        let gone: Vec<String> = before
            .iter()
            .flat_map(|known| &known.sinks)
            .filter(|sink| !export.sinks.contains(sink))
            .map(|sink| sink.name.clone())
            .collect();
        if !gone.is_empty() {
            self.remove_sinks(export.id, &gone);
            self.delete_letters(export.id, |letter| gone.contains(&letter.sink));
        }
    }
}

fn check(command: &ExportPut) -> Result<(), Outcome> {
    if command.name.is_empty() {
        return Err(invalid("an export needs a name"));
    }
    let names: BTreeSet<&str> = command.sinks.iter().map(|sink| sink.name.as_str()).collect();
    if names.contains("") || names.len() < command.sinks.len() {
        return Err(invalid("each sink of an export needs a name of its own"));
    }
    Ok(())
}

/// The sinks that get more keys than before. Fails if one gets fewer.
fn widened(before: &Export, after: &Export) -> Result<Vec<String>, Outcome> {
    let stayed = after.sinks.iter().filter(|it| before.sinks.contains(it)).map(|it| &it.name);
    if let Some(name) = stayed.clone().find(|it| after.percent(it) < before.percent(it)) {
        return Err(invalid(format!(
            "sink {name:?} has {} % of all keys, and those that it no longer got would go stale; for a \
             smaller sample, add a sink with another name and location",
            before.percent(name)
        )));
    }
    Ok(stayed.filter(|it| after.percent(it) > before.percent(it)).cloned().collect())
}

pub(super) fn has_sink(export: &Export, name: &str) -> bool {
    export.sinks.iter().any(|sink| sink.name == name)
}

fn new_export(at: At, command: ExportPut) -> Export {
    Export {
        id: at.index,
        name: command.name,
        spec: command.spec,
        version: at.index,
        source_kind: command.source_kind,
        sinks: command.sinks,
        state: ExportState::Active.into(),
        created_ms: at.ms,
        shards: 0,
        rate: None,
        snapshot_paused: false,
        windowing: None,
        parks: command.parks,
        letters: 0,
        verification: None,
        verified: BTreeMap::new(),
        origin: String::new(),
        rewind: None,
        shadows: command.shadows,
    }
}

/// The kind of the source cannot change: positions of one kind mean nothing to another.
fn updated(known: &Export, at: At, command: ExportPut) -> Result<Export, Outcome> {
    if command.replaces == 0 {
        return Err(exists(format!(
            "export {:?} exists already, at version {}; change that one or choose another name",
            known.name, known.version
        )));
    }
    if command.replaces != known.version {
        return Err(conflict(format!(
            "export {:?} is at version {}, not {}; check what has changed, then apply again",
            known.name, known.version, command.replaces
        )));
    }
    if command.source_kind != known.source_kind {
        return Err(invalid(format!(
            "export {:?} reads from {}; delete it to read from {} under that name",
            known.name, known.source_kind, command.source_kind
        )));
    }
    let ExportPut { spec, sinks, shadows, .. } = command;
    // Other transforms or another location would make that untrue.
    let verified = BTreeMap::new();
    Ok(Export { spec, version: at.index, sinks, shadows, verified, ..known.clone() })
}

fn no_export(name: &str) -> Outcome {
    not_found(format!("there is no export {name:?}"))
}
