//! Validates the advice, a suggested command, that a node sends with a report of its own problems.
//!
//! Operators paste advice into a shell that has their key, so a compromised node must not be able to choose its text.
//! Only the forms listed here are shown. They contain no shell metacharacters but our own, and their commands affect
//! only the node itself.

use plinth_protocol::cluster::map::{ClusterMap, NodeRecord};

/// All advice that nodes give in a `NodeReason`. NODE stands for the node's name, DISK for the id or the name of one of
/// its disks, and WORD for a path, an address or the id of an access key.
const FORMS: &[&str] = &[
    "bring the KMS back, or correct [kms] of this node",
    "bring the server back, or correct [audit] of this node",
    "free room on its file system",
    "plinth access list",
    "plinth access review",
    "plinth audit search --action EmergencyAccess",
    "plinth audit status",
    "plinth audit verify",
    "plinth cert reissue --config A_METADATA_NODES_PLINTH_TOML --node THIS_NODES_FOLDER",
    "plinth disk add NODE WORD",
    "plinth disk drain DISK",
    "plinth disk list",
    "plinth disk replace DISK",
    "plinth explain A906",
    "plinth explain A907",
    "plinth explain D211",
    "plinth explain D212",
    "plinth explain D213",
    "plinth explain K703",
    "plinth explain L406",
    "plinth explain M116",
    "plinth explain M117",
    "plinth explain M119",
    "plinth explain M120",
    "plinth explain M121",
    "plinth clock correct",
    "plinth explain S209",
    "plinth explain S217",
    "plinth node list",
    "plinth raft remove NODE && plinth cluster token create --roles meta",
    "replace the files of gateway.tls_certificate and gateway.tls_private_key",
    "set the node's clock right (chrony, NTP)",
    "check the clocks of this node and of the metadata nodes, and set the wrong ones (chrony, NTP)",
    "start the node again",
    "stop the process at WORD this one takes its place within a minute",
    "take it back to its node, or empty its folder and then: plinth disk add NODE WORD",
    "unmount the one that is not to be used, and start NODE again",
    "wait",
    "wait for its end",
    "plinth key rotate WORD --grace 7d",
];

/// Returns a node's advice if it has one of the known forms, and otherwise a command that only looks.
pub(super) fn checked(map: &ClusterMap, node: &NodeRecord, advice: &str) -> String {
    let words: Vec<&str> = advice.split(' ').collect();
    let fits = |(form, word): (&str, &&str)| match form {
        "NODE" => *word == node.name,
        "DISK" => {
            let mut own = map.disks.iter().filter(|disk| disk.node == node.node);
            own.any(|disk| disk.disk.to_string() == *word || (disk.name == *word && is_plain(word)))
        }
        "WORD" => is_plain(word.strip_suffix(';').unwrap_or(word)),
        _ => *word == form,
    };
    match FORMS.iter().any(|form| form.split(' ').count() == words.len() && form.split(' ').zip(&words).all(fits)) {
        true => advice.into(),
        false => format!("plinth node show {}", node.name),
    }
}

/// Whether a shell takes a word as it stands, and no program takes it for an option.
pub fn is_plain(word: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:[]@+".contains(&byte);
    !word.is_empty() && !word.starts_with('-') && word.bytes().all(is_plain)
}
