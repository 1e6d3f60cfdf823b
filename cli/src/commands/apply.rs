//! `tidegate plan` and `tidegate apply`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use tidegate_proto::v1::{PlanResponse, StartSnapshotRequest};

use crate::args::Common;
use crate::cluster::Cluster;
use crate::commands::doctor;
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::Rows;
use crate::views::CheckView;

/// Shown at the end of `plan --help`.
pub(crate) const PLAN_EXAMPLE: &str = "\
Example:
  tidegate plan -f orders.toml      # changes nothing

The exit code is 1 if the source or a sink is not ready for it.";
/// Shown at the end of `apply --help`.
pub(crate) const APPLY_EXAMPLE: &str = "\
Examples:
  tidegate apply -f orders.toml
  tidegate apply -f orders.toml --yes      # in a script

Asks for confirmation before it changes or removes something that exists (--yes), and
before it applies an export although a check failed (--force). Applying the same file
again does nothing.";
/// The longest export file.
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// The export file (TOML); - for standard input
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
}

impl FileArgs {
    /// The file's text, which is TOML.
    pub(super) fn read(&self) -> Result<String> {
        read(&self.file)
    }
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Apply it even if a check failed
    #[arg(long)]
    force: bool,
    /// If its transforms change, also write all rows again, as `snapshot start` does
    #[arg(long)]
    rewrite: bool,
}

#[derive(Debug, Serialize)]
struct PlanView {
    name: String,
    /// 0 if it would be created.
    version: u64,
    steps: Vec<StepView>,
    checks: Vec<CheckView>,
    /// The transforms change, and `--rewrite` would write all rows again.
    offers_rewrite: bool,
}

#[derive(Debug, Serialize)]
struct StepView {
    verb: String,
    what: String,
}

#[derive(Debug, Serialize)]
struct AppliedView {
    name: String,
    /// The previous version; 0 if the export was created.
    replaced: u64,
    /// The same as `replaced` if there was nothing to change.
    version: u64,
    steps: Vec<StepView>,
    /// All rows are being written again.
    rewrites: bool,
}

impl From<PlanResponse> for PlanView {
    fn from(plan: PlanResponse) -> Self {
        let step = |it: tidegate_proto::v1::PlanStep| StepView { verb: it.verb, what: it.what };
        Self {
            name: plan.name,
            version: plan.version,
            offers_rewrite: plan.offers_rewrite,
            steps: plan.steps.into_iter().map(step).collect(),
            checks: plan.checks.into_iter().map(CheckView::from).collect(),
        }
    }
}

impl PlanView {
    /// Something that exists would be changed or removed.
    fn alters(&self) -> bool {
        self.version != 0 && !self.steps.is_empty()
    }

    fn nothing_to_do(&self) -> bool {
        self.version != 0 && self.steps.is_empty()
    }
}

/// Shows what applying the file would change; fails if a check does not pass.
pub(crate) async fn plan(args: &FileArgs, mut cluster: Cluster, format: Format) -> Result<()> {
    let spec = args.read()?;
    let plan = PlanView::from(cluster.plan(&spec).await?);
    output::show(format, &plan, table)?;
    doctor::verdict(&plan.checks)
}

/// Applies the file, after showing the plan and asking for confirmation where it is needed.
pub(crate) async fn apply(args: &ApplyArgs, mut cluster: Cluster, common: &Common) -> Result<()> {
    let spec = args.file.read()?;
    let plan = PlanView::from(cluster.plan(&spec).await?);
    if common.output == Format::Table {
        output::line(&table(&plan))?;
    }
    let version = if plan.nothing_to_do() {
        plan.version
    } else {
        if !confirm(&plan, args.force, common)? {
            output::note("nothing was changed");
            return Ok(());
        }
        cluster.apply(&spec, plan.version).await?
    };
    let rewrites =
        plan.offers_rewrite && rewrite(&plan.name, args.rewrite, &mut cluster, common).await?;
    let PlanView { name, version: replaced, steps, .. } = plan;
    let document = AppliedView { name, replaced, version, steps, rewrites };
    output::show(common.output, &document, |it| match (it.replaced, it.version) {
        (0, version) => format!("created export {} (version {version})", it.name),
        (old, new) if old == new => format!("export {} already matches the file", it.name),
        (_, version) if it.rewrites => format!(
            "changed export {0} (version {version}); its rows are written again: see `tidegate snapshot show {0}`",
            it.name
        ),
        (_, version) => format!("changed export {} (version {version})", it.name),
    })
}

/// Starts a snapshot if that is `wanted`, or if somebody is there to say so. Returns whether it has.
async fn rewrite(
    export: &str,
    wanted: bool,
    cluster: &mut Cluster,
    common: &Common,
) -> Result<bool> {
    let asked =
        || output::confirm("Write all rows again with the new transforms?", false, common.output);
    if !wanted && (common.yes || !asked().unwrap_or(false)) {
        output::note(&format!(
            "rows keep their old form until they change; `tidegate snapshot start {export}` writes all again"
        ));
        return Ok(false);
    }
    let started = cluster
        .start_snapshot(StartSnapshotRequest {
            export: export.to_owned(),
            ..StartSnapshotRequest::default()
        })
        .await;
    started.map(|()| true).map_err(|why| Failure::failed(format!("the file is applied, but its rows are not written again: {why}; run `tidegate snapshot start {export}` later")))
}

fn confirm(plan: &PlanView, force: bool, common: &Common) -> Result<bool> {
    if let Err(failed) = doctor::verdict(&plan.checks) {
        let question = format!("{failed}\nApply export {} anyway?", plan.name);
        let answer = output::confirm_by(&question, force, "--force", common.output);
        // Scripts get the checks in the same document as from `plan`.
        if answer.is_err() && common.output == Format::Json {
            output::show(Format::Json, plan, table)?;
        }
        if !answer? {
            return Ok(false);
        }
    }
    let question = format!("Change export {} as planned?", plan.name);
    Ok(!plan.alters() || output::confirm(&question, common.yes, common.output)?)
}

fn table(plan: &PlanView) -> String {
    let head = match plan.version {
        0 => format!("export {}: new", plan.name),
        version => format!("export {}: version {version} exists", plan.name),
    };
    let mut steps = Rows::new(&["WOULD", "WHAT"]);
    for step in &plan.steps {
        steps.row([step.verb.clone(), step.what.clone()]);
    }
    let steps = steps.or("nothing to change");
    format!("{head}\n\n{steps}\n\n{}\n", doctor::table(&plan.checks))
}

pub(super) fn read(path: &Path) -> Result<String> {
    let fail = |why: String| Failure::usage(format!("export file {}: {why}", path.display()));
    let bytes = if path == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut std::io::stdin(), &mut bytes).map(|_| bytes)
    } else {
        std::fs::read(path)
    };
    let bytes = bytes.map_err(|error| fail(error.to_string()))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(fail("longer than 1 MiB; is it the right file?".to_owned()));
    }
    let text = String::from_utf8(bytes).map_err(|_| fail("not UTF-8 text".to_owned()))?;
    // Checked before the request, for an error with line and column.
    text.parse::<toml::Table>().map_err(|error| fail(format!("not valid TOML: {error}")))?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(version: u64, steps: usize) -> PlanView {
        let step = |_| StepView { verb: "add".to_owned(), what: "sink a".to_owned() };
        let steps = (0..steps).map(step).collect();
        PlanView {
            name: "orders".to_owned(),
            version,
            steps,
            checks: Vec::new(),
            offers_rewrite: false,
        }
    }

    #[test]
    fn only_an_existing_export_can_be_altered() {
        assert!(!plan(0, 3).alters(), "creating one needs no confirmation");
        assert!(plan(5, 1).alters());
        assert!(plan(5, 0).nothing_to_do() && !plan(0, 0).nothing_to_do());
    }

    #[test]
    fn invalid_toml_is_reported_with_its_line() {
        let dir = std::env::temp_dir().join(format!("tidegate-cli-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("bad.toml");
        std::fs::write(&path, "name = \"a\"\nsource =\n").unwrap();
        let failure = read(&path).unwrap_err().to_string();
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(failure.contains("line 2") && failure.contains("bad.toml"), "{failure}");
    }

    #[test]
    fn a_missing_file_is_named_in_the_error() {
        let failure = read(Path::new("/nowhere/x.toml")).unwrap_err().to_string();
        assert!(failure.contains("/nowhere/x.toml"), "{failure}");
    }
}
