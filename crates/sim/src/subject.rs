//! Summarises a message in a few words, so that the reader of a trace can search for one fragment or one key.

use plinth_protocol::Method;
use plinth_protocol::meta::{AdminRequest, Command, JobCommand, MetaRequest, ObjectCommand, Query};
use plinth_protocol::repair::RepairRequest;
use plinth_protocol::storage::{StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use std::fmt::Debug;

/// Returns what a call asks for: the disk's action and its fragments, or the command and its key. Empty for calls that
/// have no more to tell than their method.
pub(crate) fn subject(method: Method, header: &[u8]) -> String {
    let told = match method {
        Method::Storage => StorageRequest::decode(header).map(|request| of_storage(&request.action)),
        Method::Repair => RepairRequest::decode(header).map(|request| match request {
            RepairRequest::Rebuild(request) => format!("Rebuild {}", request.header.fragment),
            RepairRequest::WithToken(asked) => of_storage(&asked.request.action),
        }),
        Method::Meta => MetaRequest::decode(header).map(|request| of_meta(&request)),
        Method::Admin => AdminRequest::decode(header).map(|request| variant(&request)),
        Method::Raft | Method::Join | Method::Ping | Method::Certify | Method::Audit => Ok(String::new()),
    };
    told.unwrap_or_else(|error| format!("unreadable: {error}"))
}

/// Returns the name of an enum's variant, as its `Debug` form begins.
fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(|character| character.is_alphanumeric()).collect()
}

fn of_storage(action: &StorageAction) -> String {
    let name = variant(action);
    match action {
        StorageAction::Put(header) => format!("{name} {}", header.fragment),
        StorageAction::Read(read) => format!("{name} {}", read.fragment),
        StorageAction::Delete(delete) => {
            let fragments: Vec<String> = delete.fragments.iter().map(ToString::to_string).collect();
            format!("{name} {}", fragments.join(" "))
        }
        StorageAction::Stat(fragment) => format!("{name} {fragment}"),
        StorageAction::List(_) | StorageAction::Disk | StorageAction::Damaged(_) | StorageAction::Verify(_) => name,
    }
}

fn of_meta(request: &MetaRequest) -> String {
    match request {
        MetaRequest::Mutate(mutation) => format!("{} {}", mutation.group, of_command(&mutation.command)),
        MetaRequest::Query(query) => {
            let name = variant(&query.query);
            let about = match &query.query {
                Query::Object(object) => format!(" {}", object.key),
                Query::Bucket(bucket) => format!(" {bucket}"),
                _ => String::new(),
            };
            format!("{} {name}{about}", query.group)
        }
    }
}

fn of_fill_in(filled: &plinth_protocol::meta::FilledIn) -> String {
    let fragments = (0..u32::BITS).filter(|index| filled.fragments >> index & 1 == 1);
    let fragments: Vec<String> = fragments.map(|index| format!("{}.{index}", filled.stripe)).collect();
    format!("FillIn {} {}", filled.owner.key, fragments.join(" "))
}

fn of_command(command: &Command) -> String {
    match command {
        Command::Object(command) => format!("{} {}", variant(command), key(command)),
        Command::Job(JobCommand::FillIn(filled)) => of_fill_in(filled),
        Command::Job(JobCommand::FillInMany(all)) => Vec::from_iter(all.iter().map(of_fill_in)).join(", "),
        Command::Job(command) => variant(command),
        Command::Archive(command) => variant(command),
        Command::Bucket(command) => variant(command),
        Command::Cluster(command) => variant(command),
        Command::Iam(command) => variant(command),
        Command::Import(command) => variant(command),
        Command::Key(command) => variant(command),
        Command::Audit(command) => variant(command),
        Command::Access(command) => variant(command),
        Command::Shard(command) => variant(command),
        Command::Usage(command) => variant(command),
        Command::Erasure(command) => variant(command),
    }
}

fn key(command: &ObjectCommand) -> &str {
    match command {
        ObjectCommand::PutObject(put) => &put.key,
        ObjectCommand::DeleteObject(delete) => &delete.key,
        ObjectCommand::CreateUpload(create) => &create.key,
        ObjectCommand::PutPart(part) => &part.key,
        ObjectCommand::CompleteUpload(complete) => &complete.key,
        ObjectCommand::AbortUpload(abort) => &abort.key,
        ObjectCommand::SetObjectAcl(set) => &set.key,
        ObjectCommand::ChangeObject(change) => &change.key,
        ObjectCommand::AppendObject(append) => &append.key,
        ObjectCommand::ReplaceMetadata(replace) => &replace.key,
        ObjectCommand::Transact(_) => "several keys",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::meta::{DeleteObject, FilledIn, Mutation};
    use plinth_protocol::storage::{IoClass, ReadFrames};
    use plinth_protocol::stripe::Owner;
    use plinth_protocol::{BucketId, DiskId, FragmentId, GroupId, Incarnation, RequestId, StripeId, WriterId};

    fn mutation(command: Command) -> MetaRequest {
        let (group, request) = (GroupId(1), RequestId(7));
        MetaRequest::Mutate(Mutation {
            group,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        })
    }

    #[test]
    fn messages_name_their_fragment_or_key() {
        let stripe = StripeId::new(WriterId(5), 12, 0);
        let fragment = FragmentId { stripe, index: 3 };
        let read = StorageRequest {
            disk: DiskId(1),
            incarnation: Incarnation(1),
            class: IoClass::Read,
            action: StorageAction::Read(ReadFrames { fragment, first: 0, count: 1 }),
        };
        assert_eq!(subject(Method::Storage, &read.to_wire()), format!("Read {fragment}"));
        let delete = DeleteObject {
            bucket: BucketId(1),
            key: "photo".into(),
            expectation: None,
            bypass: false,
            version: None,
            replica: None,
        };
        let delete = mutation(Command::Object(ObjectCommand::DeleteObject(delete)));
        assert_eq!(subject(Method::Meta, &delete.to_wire()), format!("{} DeleteObject photo", GroupId(1)));
        let owner = Owner {
            bucket: BucketId(1),
            key: "photo".into(),
            upload: None,
            part: None,
            ordinal: 0,
            offset: 0,
            version: None,
        };
        let filled = FilledIn { owner, stripe, fragments: 0b1000, generation: None };
        let filled = mutation(Command::Job(JobCommand::FillIn(filled)));
        assert_eq!(subject(Method::Meta, &filled.to_wire()), format!("{} FillIn photo {fragment}", GroupId(1)));
    }

    #[test]
    fn a_header_that_cannot_be_read_is_told() {
        assert!(subject(Method::Storage, &[0xff; 3]).starts_with("unreadable: "));
        assert_eq!(subject(Method::Ping, &[]), "");
    }
}
