//! The settings of a `[[sink]]` that make it a shadow of another.

use std::collections::BTreeMap;

use tidegate_proto::v1::Shadow;

/// No connector gets these.
pub(super) const SETTINGS: [&str; 2] = ["shadow-of", "percent"];

/// The shadows among `sinks`, each of which has its name and its table.
pub(super) fn shadows<'a>(
    sinks: impl Iterator<Item = (&'a str, &'a toml::Table)>,
) -> Result<BTreeMap<String, Shadow>, String> {
    let (mut firsts, mut shadows) = (Vec::new(), BTreeMap::new());
    for (name, table) in sinks {
        match of(table).map_err(|why| format!("[[sink]] \"{name}\": {why}"))? {
            Some(shadow) => drop(shadows.insert(name.to_owned(), shadow)),
            None => firsts.push(name),
        }
    }
    match shadows.iter().find(|(_, it)| !firsts.contains(&it.of.as_str())) {
        Some((name, Shadow { of, .. })) => Err(format!(
            "[[sink]] \"{name}\": shadow-of names \"{of}\", but the sinks that are no shadows are: {}",
            firsts.join(", ")
        )),
        None => Ok(shadows),
    }
}

fn of(table: &toml::Table) -> Result<Option<Shadow>, &'static str> {
    let [of, percent] = SETTINGS.map(|name| table.get(name));
    let Some(of) = of else {
        return percent
            .map_or(Ok(None), |_| Err("only a shadow has `percent`; add shadow-of = \"SINK\""));
    };
    let of = of.as_str().ok_or("shadow-of must be the name of a sink")?.to_owned();
    let percent = percent.map_or(Some(100), |it| u32::try_from(it.as_integer()?).ok());
    let percent = percent.filter(|it| (1..=100).contains(it));
    Ok(Some(Shadow { of, percent: percent.ok_or("percent must be a whole number from 1 to 100")? }))
}
