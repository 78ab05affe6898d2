//! Tests of the folders of namespaces, of their shares of the index, and of names that a path can't tell apart.

use super::*;

fn namespace(levels: &[&str]) -> Namespace {
    Namespace::of(levels).unwrap()
}

fn empty() -> Index {
    Index::parse("lake", b"{}").unwrap()
}

#[test]
fn a_namespace_and_those_within_it_follow_its_location() {
    let mut index = empty();
    let at = |url: &str| Properties::from([(LOCATION_PROPERTY.into(), url.into())]);
    assert!(index.clone().add_namespace(&namespace(&["pay"]), at("s3://other/pay")).is_err());
    index.add_namespace(&namespace(&["pay"]), at("s3://lake/restricted/pay/")).unwrap();
    let inner = namespace(&["pay", "hộ"]);
    assert_eq!(index.folder(&inner).unwrap(), "restricted/pay/hộ/");
    assert_eq!(index.ascii_location(&inner).unwrap().prefix(), "restricted/pay/h!E1!BB!99/");
    assert_eq!(index.ascii_location(&namespace(&["pay", "a b"])), None);
    assert!(Location::of_new("a/", &"ộ".repeat(85), &uuid_of(1)).unwrap().prefix().is_ascii());
}

#[test]
fn a_full_namespace_leaves_room_for_others() {
    let mut index = empty();
    let large = Properties::from([("a".into(), "a".repeat(16_000))]);
    let mut add = |top: &str, number: usize| {
        let mut next = index.clone();
        let new = namespace(&[top, &number.to_string()]);
        next.add_namespace(&new, large.clone())?;
        next.check_share(&new, next.to_bytes()?.len()).map(|()| index = next)
    };
    let counts = ["a", "b", "c"].map(|top| (0..).take_while(|number| add(top, *number).is_ok()).count());
    assert!(counts[0] > 190 && counts[1] > 45 && counts[2] > 10, "{counts:?}");
}

#[test]
fn two_names_with_one_path_are_never_both_created() {
    let mut index = empty();
    let entry =
        |path: &str| Entry { kind: Kind::Table, uuid: uuid_of(1), location: path.to_owned().try_into().unwrap() };
    index.add_namespace(&namespace(&["a+b"]), Properties::new()).unwrap();
    assert!(index.clone().add_namespace(&namespace(&["a b", "c"]), Properties::new()).is_err());
    index.add(&name("a+b.c d"), entry("x")).unwrap();
    assert!(matches!(index.add(&name("a+b.c+d"), entry("y")), Err(Error::Invalid(_))));
}

#[test]
fn a_name_that_differs_from_another_only_in_the_encoding_of_accents_is_refused() {
    let [composed, combining] = ["b\u{1ea3}ng", "ba\u{309}ng"];
    let mut index = empty();
    let entry =
        |path: &str| Entry { kind: Kind::Table, uuid: uuid_of(1), location: path.to_owned().try_into().unwrap() };
    index.add_namespace(&namespace(&[composed]), Properties::new()).unwrap();
    assert!(matches!(index.add_namespace(&namespace(&[combining]), Properties::new()), Err(Error::Invalid(_))));
    index.add(&name(&format!("{composed}.{composed}")), entry("x")).unwrap();
    assert!(matches!(index.add(&name(&format!("{composed}.{combining}")), entry("y")), Err(Error::Invalid(_))));
}
