//! What each call needs: one table for every RPC and every HTTP route.

use tidegate_transport::Role;

/// What a caller needs for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Nothing: the answer only shows that the node is alive.
    Anyone,
    /// To be a node of this cluster.
    Node,
    /// As [`Rule::Node`], for what lets a node catch up: its state may be too old to name its leader,
    /// so it is enough that another member knows the caller.
    Consensus,
    /// To have a server's certificate. The service checks its name, and the invitation.
    NewNode,
    /// To have the feed of the export that the call names, which the service checks.
    Feed,
    /// This role, or a higher one. Nodes may do everything.
    Role(Role),
}

use Role::{Admin, Operator, Viewer};

/// By service, or by route for HTTP.
const RULES: &[(&str, &[(&str, Rule)])] = &[
    (
        "tidegate.v1.Admin",
        &[
            ("Status", Rule::Role(Viewer)),
            ("ListExports", Rule::Role(Viewer)),
            ("ListShards", Rule::Role(Viewer)),
            ("ListNodes", Rule::Role(Viewer)),
            ("ListGaps", Rule::Role(Viewer)),
            ("PlanRebalance", Rule::Role(Viewer)),
            ("Doctor", Rule::Role(Viewer)),
            // Its checks use the secrets that the export file refers to.
            ("Plan", Rule::Role(Operator)),
            ("Apply", Rule::Role(Operator)),
            ("SetExportState", Rule::Role(Operator)),
            ("SetExportRate", Rule::Role(Operator)),
            ("DeleteExport", Rule::Role(Operator)),
            ("MoveShard", Rule::Role(Operator)),
            ("SplitShard", Rule::Role(Operator)),
            ("SetPosition", Rule::Role(Operator)),
            ("StartSnapshot", Rule::Role(Operator)),
            ("PauseSnapshot", Rule::Role(Operator)),
            ("CancelSnapshot", Rule::Role(Operator)),
            ("RepairGap", Rule::Role(Operator)),
            ("CordonNode", Rule::Role(Operator)),
            ("PromoteNode", Rule::Role(Admin)),
            ("RemoveNode", Rule::Role(Admin)),
            ("InviteNode", Rule::Role(Admin)),
            ("FinishUpgrade", Rule::Role(Admin)),
            ("ListAccess", Rule::Role(Admin)),
            ("GrantAccess", Rule::Role(Admin)),
            ("RevokeAccess", Rule::Role(Admin)),
            ("RequireAccess", Rule::Role(Admin)),
            ("CreateToken", Rule::Role(Admin)),
            ("ListAudit", Rule::Role(Admin)),
        ],
    ),
    // Names of fields may be data, as in documents that are used as maps.
    (
        "tidegate.v1.Catalog",
        &[("ListSchemas", Rule::Role(Operator)), ("ListTables", Rule::Role(Viewer))],
    ),
    (
        "tidegate.v1.Windows",
        &[
            ("ListWindows", Rule::Role(Viewer)),
            ("GetWindow", Rule::Role(Viewer)),
            ("CutWindow", Rule::Role(Operator)),
            ("LeaveOutShard", Rule::Role(Operator)),
            // It reads all of a window from every sink.
            ("VerifyWindow", Rule::Role(Operator)),
        ],
    ),
    (
        "tidegate.v1.DeadLetters",
        &[
            ("ListLetters", Rule::Role(Viewer)),
            ("ReadLetters", Rule::Feed),
            ("ReplayLetters", Rule::Role(Operator)),
            ("PurgeLetters", Rule::Role(Operator)),
        ],
    ),
    (
        "tidegate.v1.Subscriptions",
        &[
            ("ListSubscriptions", Rule::Role(Viewer)),
            ("ResetSubscription", Rule::Role(Operator)),
            ("DeleteSubscription", Rule::Role(Operator)),
        ],
    ),
    (
        "tidegate.v1.Verifications",
        &[
            ("GetVerification", Rule::Role(Viewer)),
            ("StartVerification", Rule::Role(Operator)),
            ("CancelVerification", Rule::Role(Operator)),
            ("ListDifferences", Rule::Feed),
            ("AskReader", Rule::Node),
            ("Assist", Rule::Node),
        ],
    ),
    // A backup has the secrets that export files contain, and the keys of erasures' hashes.
    (
        "tidegate.v1.Backups",
        &[("TakeBackup", Rule::Role(Admin)), ("RestoreExport", Rule::Role(Admin))],
    ),
    (
        "tidegate.v1.Rewinds",
        &[
            ("GetRewind", Rule::Role(Viewer)),
            ("StartRewind", Rule::Role(Operator)),
            ("CancelRewind", Rule::Role(Operator)),
        ],
    ),
    (
        "tidegate.v1.Keys",
        &[
            ("TraceKey", Rule::Feed),
            ("ListErasures", Rule::Role(Viewer)),
            ("EraseKeys", Rule::Role(Operator)),
        ],
    ),
    // It uses secrets as `Plan` does. The service also checks for the export's feed.
    ("tidegate.v1.Transforms", &[("TryTransforms", Rule::Role(Operator))]),
    ("tidegate.v1.Feed", &[("Subscribe", Rule::Feed)]),
    ("tidegate.v1.Exchange", &[("Fetch", Rule::Node)]),
    (
        "tidegate.v1.Raft",
        &[
            ("AppendEntries", Rule::Consensus),
            ("Vote", Rule::Consensus),
            ("PreVote", Rule::Consensus),
            ("InstallSnapshot", Rule::Consensus),
            ("Join", Rule::NewNode),
            ("Propose", Rule::Node),
            ("Heartbeat", Rule::Node),
            ("FindMarker", Rule::Node),
            ("Ping", Rule::Consensus),
        ],
    ),
    // Served by `tidegated dev` only.
    (
        "tidegate.v1.Documents",
        &[
            ("Write", Rule::Role(Operator)),
            ("Get", Rule::Role(Operator)),
            ("Scan", Rule::Role(Operator)),
            ("Count", Rule::Role(Operator)),
            ("Changes", Rule::Role(Operator)),
            ("Describe", Rule::Role(Operator)),
        ],
    ),
    ("grpc.health.v1.Health", &[("Check", Rule::Anyone), ("Watch", Rule::Anyone)]),
    ("grpc.reflection.v1.ServerReflection", &[("ServerReflectionInfo", Rule::Role(Viewer))]),
    ("livez", &[("", Rule::Anyone)]),
    ("readyz", &[("", Rule::Role(Viewer))]),
    ("metrics", &[("", Rule::Role(Viewer))]),
];

/// The rule for a path such as `/tidegate.v1.Admin/Status` or `/metrics`; `None` if nothing is
/// served there.
pub(crate) fn rule(path: &str) -> Option<Rule> {
    let path = path.strip_prefix('/')?;
    let (service, method) = path.split_once('/').unwrap_or((path, ""));
    let (_, methods) = RULES.iter().find(|(name, _)| *name == service)?;
    methods.iter().find(|(name, _)| *name == method).map(|(_, rule)| *rule)
}

/// Whether calls of `path` are counted and limited. Calls between nodes are not, nor are those to a
/// document store, whose clients write as fast as it can.
pub(crate) fn is_limited(path: &str, rule: Rule) -> bool {
    match rule {
        Rule::Node | Rule::Consensus => false,
        Rule::Anyone | Rule::NewNode | Rule::Feed | Rule::Role(_) => {
            !path.starts_with("/tidegate.v1.Documents/")
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::{FileDescriptorProto, FileDescriptorSet};

    use super::*;

    /// The paths of all methods that a file describes.
    fn methods(file: &FileDescriptorProto) -> Vec<String> {
        let services = file.service.iter().flat_map(|service| {
            let name = format!("{}.{}", file.package(), service.name());
            service.method.iter().map(move |method| format!("/{name}/{}", method.name()))
        });
        services.collect()
    }

    #[test]
    fn every_method_that_is_served_has_a_rule_and_no_other() {
        let sets = [tidegate_proto::v1::DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET];
        let mut served =
            vec!["/grpc.reflection.v1.ServerReflection/ServerReflectionInfo".to_owned()];
        let files = sets.iter().flat_map(|set| FileDescriptorSet::decode(*set).unwrap().file);
        served.extend(files.flat_map(|file| methods(&file)));
        served.extend(["/livez", "/readyz", "/metrics"].map(str::to_owned));
        let without: Vec<_> = served.iter().filter(|path| rule(path).is_none()).collect();
        assert!(without.is_empty(), "{without:?}");
        let rules: usize = RULES.iter().map(|(_, methods)| methods.len()).sum();
        assert_eq!(rules, served.len(), "a rule is for a method that is not served");
    }
}
