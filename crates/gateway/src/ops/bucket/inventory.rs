//! The operations on a bucket's inventory configurations. The inventory job writes the reports.

use http::{Response, StatusCode};
use plinth_protocol::bucket::inventory::{
    DELIVERY_PREFIX_BYTES_MAX, Inventory, InventoryDestination, InventoryEncryption, InventoryField, InventoryFormat,
};
use plinth_protocol::bucket::names::is_bucket_name;
use plinth_protocol::bucket::{DOCUMENT_ID_BYTES_MAX, DocumentKind};
use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_protocol::wire::Wire;

use super::configuration::{configure, delete_document, put_document};
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::head::Head;
use crate::http::reply::{self, Body};
use crate::object::encryption::key_id;
use crate::request_trace::Stage;
use crate::support::{INVENTORY, check_document};
use crate::xml::{Element, Writer, XmlLimits, parse};

const KIND: DocumentKind = DocumentKind::Inventory;
const ARN_PREFIX: &str = "arn:aws:s3:::";
/// Configurations in one page of their list (S3).
const PAGE_MAX: u32 = 100;
/// Longest id or name of an account, in bytes.
const ACCOUNT_BYTES_MAX: usize = 128;
/// Fields that S3 has and Plinth does not write.
const FIELDS_REFUSED: [&str; 4] = [
    "ObjectAccessControlList",
    "ObjectLockEventHoldStatus",
    "ObjectLockEventHoldDuration",
    "IntelligentTieringReferenceDate",
];

/// PutBucketInventoryConfiguration. As at AWS it needs no checksum, and the destination need not exist yet.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let id = id(call.head, "id")?;
    let inventory = read(&call.small_document().await?, id)?;
    call.access.check_may_list_all(inventory.prefix.as_deref().unwrap_or_default(), inventory.all_versions)?;
    let folder = inventory.folder(&call.bucket()?.name, id);
    let destination = &inventory.destination;
    if destination.encryption.is_some() {
        call.store.check_can_encrypt()?;
    }
    let is_owned = call.access.delivery(&destination.bucket, destination.account.as_deref(), &folder).await?;
    if is_owned == Some(false) {
        return Code::InvalidS3DestinationBucket
            .fail("The destination bucket must belong to the account in AccountId, or without one to the source's.");
    }
    configure(call, StatusCode::NO_CONTENT, put_document(KIND, id, &inventory)).await
}

/// GetBucketInventoryConfiguration, and without an id ListBucketInventoryConfigurations.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    if !call.head.query.has("id") {
        return list(call).await;
    }
    let id = id(call.head, "id")?;
    let inventory = call.store.document::<Inventory>(call.grant()?, KIND, id).await?;
    call.trace.end(Stage::Row);
    let mut xml = Writer::document(800);
    xml.root(INVENTORY.root);
    write(&mut xml, id, &inventory.ok_or(Code::NoSuchConfiguration)?);
    Ok(reply::xml(xml))
}

/// A page's token is the id of its first configuration.
async fn list(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let token = call.head.query.get("continuation-token").filter(|token| !token.is_empty());
    let from = token.map(|_| id(call.head, "continuation-token")).transpose()?;
    let page = call.store.documents(call.grant()?, KIND, from.unwrap_or_default(), PAGE_MAX + 1).await?;
    call.trace.end(Stage::Row);
    let mut xml = Writer::document(200 + 800 * page.documents.len());
    xml.root("ListInventoryConfigurationsResult");
    token.iter().for_each(|token| xml.text("ContinuationToken", token));
    for document in page.documents.iter().take(PAGE_MAX as usize) {
        let inventory =
            Inventory::decode(&document.content).map_err(|why| S3Error::from(Code::InternalError).because(why))?;
        xml.open(INVENTORY.root);
        write(&mut xml, &document.name.id, &inventory);
    }
    let next = page.documents.get(PAGE_MAX as usize);
    xml.flag("IsTruncated", next.is_some());
    next.iter().for_each(|next| xml.text("NextContinuationToken", &next.name.id));
    xml.close("ListInventoryConfigurationsResult");
    Ok(reply::xml(xml))
}

/// DeleteBucketInventoryConfiguration.
pub(crate) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    configure(call, StatusCode::NO_CONTENT, delete_document(KIND, id(call.head, "id")?)).await
}

fn id<'a>(head: &'a Head, parameter: &str) -> S3Result<&'a str> {
    let id = head.query.get(parameter).unwrap_or_default();
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_plain || !(1..=DOCUMENT_ID_BYTES_MAX).contains(&id.len()) {
        return Err(S3Error::argument(parameter, id, "It must have 1 to 64 letters, digits, '-', '_' or '.'."));
    }
    Ok(id)
}

fn read(body: &[u8], id: &str) -> S3Result<Inventory> {
    let root = parse(body, XmlLimits::SMALL)?;
    check_document(&root, &INVENTORY)?;
    if root.child_text("Id")?.ok_or_else(|| S3Error::wrong_element("Id"))? != id {
        return Err(Code::IdMismatch.into());
    }
    let prefix = root.child("Filter")?.map(|filter| required(filter, "Prefix")).transpose()?;
    let prefix = prefix.map(|prefix| prefix.text.clone());
    if prefix.as_ref().is_some_and(|prefix| prefix.len() > KEY_BYTES_MAX) {
        return Code::InvalidArgument.fail("The maximum size of a prefix is 1024 bytes.");
    }
    let mut fields = Vec::new();
    for name in root.child("OptionalFields")?.iter().flat_map(|all| &all.children).map(|field| field.text.trim()) {
        match InventoryField::ALL.iter().find(|field| format!("{field:?}") == name) {
            Some(field) if !fields.contains(field) => fields.push(*field),
            None if FIELDS_REFUSED.contains(&name) => {
                return Err(S3Error::not_implemented(&format!("The field {name}")));
            }
            _ => return Err(S3Error::wrong_element("Field")),
        }
    }
    Ok(Inventory {
        enabled: root.child_flag("IsEnabled")?.ok_or_else(|| S3Error::wrong_element("IsEnabled"))?,
        destination: read_destination(required(required(&root, "Destination")?, "S3BucketDestination")?)?,
        prefix,
        all_versions: is_second(&root, "IncludedObjectVersions", ["Current", "All"])?,
        fields,
        weekly: is_second(required(&root, "Schedule")?, "Frequency", ["Daily", "Weekly"])?,
        is_checked: true,
    })
}

fn read_destination(element: &Element) -> S3Result<InventoryDestination> {
    if required(element, "Format")?.text.trim() == "ORC" {
        return Err(S3Error::not_implemented("The format ORC"));
    }
    let is_parquet = is_second(element, "Format", ["CSV", "Parquet"])?;
    let bucket = required(element, "Bucket")?.text.trim().strip_prefix(ARN_PREFIX).filter(|name| is_bucket_name(name));
    let (account, prefix) = (element.child_text("AccountId")?, element.child_text("Prefix")?);
    if account.is_some_and(|account| !(1..=ACCOUNT_BYTES_MAX).contains(&account.len())) {
        return Code::InvalidArgument.fail("AccountId must be the id or the name of an account.");
    }
    if prefix.is_some_and(|prefix| prefix.len() > DELIVERY_PREFIX_BYTES_MAX) {
        return Code::InvalidArgument.fail("The maximum size of the destination's prefix is 768 bytes.");
    }
    Ok(InventoryDestination {
        bucket: bucket.ok_or(Code::InvalidS3DestinationBucket)?.into(),
        account: account.map(str::to_owned),
        prefix: prefix.map(str::to_owned),
        format: if is_parquet { InventoryFormat::Parquet } else { InventoryFormat::Csv },
        encryption: element.child("Encryption")?.map(read_encryption).transpose()?,
    })
}

fn read_encryption(element: &Element) -> S3Result<InventoryEncryption> {
    let kms_key_id = match (element.child("SSE-S3")?, element.child("SSE-KMS")?) {
        (Some(_), None) => None,
        (None, Some(kms)) => Some(key_id("KeyId", required(kms, "KeyId")?.text.trim())?),
        _ => return Err(S3Error::wrong_element("Encryption")),
    };
    Ok(InventoryEncryption { kms_key_id })
}

fn required<'a>(parent: &'a Element, name: &str) -> S3Result<&'a Element> {
    parent.child(name)?.ok_or_else(|| S3Error::wrong_element(name))
}

/// Reads an element that has one of two values.
fn is_second(parent: &Element, name: &str, values: [&str; 2]) -> S3Result<bool> {
    let text = required(parent, name)?.text.trim();
    Ok(values.iter().position(|value| *value == text).ok_or_else(|| S3Error::wrong_element(name))? == 1)
}

/// Writes a configuration whose element is open, and closes it.
fn write(xml: &mut Writer, id: &str, inventory: &Inventory) {
    let destination = &inventory.destination;
    xml.text("Id", id);
    xml.flag("IsEnabled", inventory.enabled);
    xml.open("Destination");
    xml.open("S3BucketDestination");
    xml.text("Format", if destination.format == InventoryFormat::Csv { "CSV" } else { "Parquet" });
    destination.account.iter().for_each(|account| xml.text("AccountId", account));
    xml.text("Bucket", &format!("{ARN_PREFIX}{}", destination.bucket));
    destination.prefix.iter().for_each(|prefix| xml.text("Prefix", prefix));
    if let Some(InventoryEncryption { kms_key_id }) = &destination.encryption {
        let kind = if kms_key_id.is_some() { "SSE-KMS" } else { "SSE-S3" };
        xml.open("Encryption");
        xml.open(kind);
        kms_key_id.iter().for_each(|id| xml.text("KeyId", id));
        xml.close(kind);
        xml.close("Encryption");
    }
    xml.close("S3BucketDestination");
    xml.close("Destination");
    xml.open("Schedule");
    xml.text("Frequency", if inventory.weekly { "Weekly" } else { "Daily" });
    xml.close("Schedule");
    if let Some(prefix) = &inventory.prefix {
        xml.open("Filter");
        xml.text("Prefix", prefix);
        xml.close("Filter");
    }
    xml.text("IncludedObjectVersions", if inventory.all_versions { "All" } else { "Current" });
    if !inventory.fields.is_empty() {
        xml.open("OptionalFields");
        inventory.fields.iter().for_each(|field| xml.text("Field", &format!("{field:?}")));
        xml.close("OptionalFields");
    }
    xml.close(INVENTORY.root);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::samples::mutated;
    use plinth_protocol::bucket::{DOCUMENT_BYTES_MAX, NAMED_DOCUMENT_BYTES_MAX};
    use plinth_protocol::keys::encryption::KMS_KEY_ID_BYTES_MAX;
    use proptest::prelude::*;

    const DOCUMENT: &str = "<InventoryConfiguration><Id>a</Id><IsEnabled>true</IsEnabled><Destination>\
        <S3BucketDestination><Format>CSV</Format><AccountId>x</AccountId><Bucket>arn:aws:s3:::reports</Bucket>\
        <Prefix>p</Prefix><Encryption><SSE-KMS><KeyId>i</KeyId></SSE-KMS></Encryption>\
        </S3BucketDestination></Destination><Schedule><Frequency>Daily</Frequency></Schedule>\
        <Filter><Prefix>k</Prefix></Filter><IncludedObjectVersions>All</IncludedObjectVersions><OptionalFields>\
        <Field>Size</Field><Field>ETag</Field></OptionalFields></InventoryConfiguration>";

    #[test]
    fn the_largest_configurations_fit_a_document_a_page_and_the_keys_of_their_reports() {
        let with = |account, prefix, filter| {
            let document = DOCUMENT.replace(">x<", &format!(">{}<", "x".repeat(account)));
            let document = document.replace(">p<", &format!(">{}<", "p".repeat(prefix)));
            let document = document.replace(">i<", &format!(">{}<", "i".repeat(KMS_KEY_ID_BYTES_MAX)));
            read(document.replace(">k<", &format!(">{}<", "k".repeat(filter))).as_bytes(), "a")
        };
        let largest = with(128, 768, 1024).unwrap();
        let bytes = largest.to_wire().len() + 200;
        assert!(bytes <= NAMED_DOCUMENT_BYTES_MAX && bytes * (PAGE_MAX as usize + 1) <= DOCUMENT_BYTES_MAX);
        assert!(largest.folder(&"b".repeat(63), &"i".repeat(64)).len() + 64 <= KEY_BYTES_MAX);
        assert!(with(129, 1, 1).is_err() && with(1, 769, 1).is_err() && with(1, 1, 1025).is_err());
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(512))]

        #[test]
        fn a_changed_document_is_refused_or_reads_back_as_it_was_understood(body in mutated(DOCUMENT)) {
            match read(&body, "a") {
                Ok(inventory) => {
                    let mut xml = Writer::bare();
                    xml.open(INVENTORY.root);
                    write(&mut xml, "a", &inventory);
                    prop_assert_eq!(read(&xml.into_vec(), "a").unwrap(), inventory);
                }
                Err(error) => prop_assert!(matches!(error.code().status(), 400 | 501)),
            }
        }
    }
}
