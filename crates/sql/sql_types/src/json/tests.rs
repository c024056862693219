//! The binary form, the order and the paths of JSON, and the code in place against that on trees.

use proptest::prelude::*;
use test_case::test_case;

use super::view::JsonRef;
use super::*;
use crate::Result;
use crate::meter::Meter;

fn json(text: &str) -> Json {
    Json::parse(text.as_bytes()).unwrap()
}

fn unlimited() -> Meter {
    Meter::new(usize::MAX)
}

fn tree_of(value: JsonRef<'_>) -> Json {
    let mut bytes = Vec::new();
    value.write(&mut bytes);

    Json::decode(&bytes).unwrap()
}

#[test]
fn binary_form_is_tidbs_and_overlapping_parts_are_rejected() {
    let expected = "01010000002e000000130000000100031400000061020000001a00000009120000000401000000\
        0100000000000000";
    let mut bytes = json(r#"{"a":[1,true]}"#).encode().unwrap();
    assert_eq!(hex::encode(&bytes), expected);
    assert_eq!(
        Json::decode(&bytes).unwrap().to_string(),
        r#"{"a": [1, true]}"#
    );

    // The array now starts where the object does.
    bytes[16] = 0;
    assert!(Json::decode(&bytes).is_err());
}

#[test]
fn keys_have_the_order_of_the_values() {
    let ascending = r#"[null, -1e30, 0.5, 1, 9223372036854775807, 9223372036854775808, "", "a",
        {"b": 1}, {"b": 2}, {"a": 1, "b": 1}, [], [1], [1, null], [2], false, true]"#;
    let key = |value: &Json| {
        let mut key = Vec::new();
        let document = value.encode().unwrap();
        JsonRef::new(&document).write_key(&mut key).unwrap();
        key
    };

    for pair in json(ascending).into_elements().windows(2) {
        assert!(key(&pair[0]) < key(&pair[1]), "{pair:?}");
        assert!(pair[0].compare(&pair[1]).is_lt(), "{pair:?}");
    }
}

#[test_case(r#"$."b c"[0]"#, Some("[4]"); "quoted name")]
#[test_case("$.a[last - 1].*", Some("[2]"); "from the end")]
#[test_case("$.a[2 to 9]", Some("[3]"); "range beyond the end")]
#[test_case("$**.a**[0].a", Some("[2]"); "each value once")]
#[test_case("$.a[2 to 1]", None; "reversed range")]
#[test_case("$**", None; "descendants at the end")]
#[test_case("a", None; "no root")]
fn path_selects_values_or_is_invalid(path: &str, expected: Option<&str>) {
    let document = json(r#"{"a": [1, {"a": 2}, 3], "b c": 4}"#);
    let select = |path: Path| Json::Array(path.select(&document).into_iter().cloned().collect());

    let selected = Path::parse(path.as_bytes()).ok().map(select);
    assert_eq!(selected, expected.map(json));
}

#[test]
fn depth_is_limited_as_in_tidb() {
    let nested = |depth: usize| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));

    assert!(Json::parse(nested(DEPTH_MAX).as_bytes()).is_ok());
    assert_eq!(
        Json::parse(nested(DEPTH_MAX + 1).as_bytes()),
        Err(too_deep())
    );
}

fn documents() -> impl Strategy<Value = Json> {
    let scalar = prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::Boolean),
        (-2..3_i64).prop_map(Json::Integer),
        Just(Json::Double(1.5)),
        "[a\"\n中]{0,2}".prop_map(|text| Json::String(text.into())),
    ];

    scalar.prop_recursive(4, 24, 4, |inner| {
        let key = "[ab]{0,1}".prop_map(Vec::from);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Json::Array),
            prop::collection::btree_map(key, inner, 0..4).prop_map(Json::Object),
        ]
    })
}

const SINGLE_PATH: &str = r"\$(\.a|\.b|\[0\]|\[1\]|\[last\]){0,3}";
const ANY_PATH: &str = r"\$((\*\*)?(\.a|\.\*|\[0\]|\[\*\]|\[0 to 1\]|\[1 to last\])){0,3}";

/// Runs everything that reads a document in place.
fn read_in_every_way(value: JsonRef<'_>, intact: JsonRef<'_>) -> [Result<()>; 7] {
    let meter = &mut unlimited();
    let wildcard = Path::parse(b"$**[0 to last]").unwrap();
    let single = Path::parse(b"$[0].a").unwrap();

    [
        print::print(value, meter, &mut Vec::new()),
        value.write_key(&mut Vec::new()),
        select::select(value, &wildcard, meter).map(drop),
        contains::contains(value, intact, meter).map(drop),
        edit::edit(value, &single, Edit::Set, intact, meter).map(drop),
        merge::merge_preserve(&[value, intact], meter).map(drop),
        merge::merge_patch(intact, value, meter).map(drop),
    ]
}

proptest! {
    #[test]
    fn text_and_order_agree_with_the_tree(a in documents(), b in documents()) {
        let bytes_a = a.encode().unwrap();
        let bytes_b = b.encode().unwrap();

        let mut text = Vec::new();
        print::print(JsonRef::new(&bytes_a), &mut unlimited(), &mut text).unwrap();
        prop_assert_eq!(&text, &Vec::from(a.to_string()));
        prop_assert_eq!(&Json::parse(&text).unwrap(), &a);

        let order = JsonRef::new(&bytes_a).compare(JsonRef::new(&bytes_b));
        prop_assert_eq!(order, Ok(a.compare(&b)));
    }

    #[test]
    fn selection_agrees_with_the_tree(tree in documents(), path in ANY_PATH) {
        let path = Path::parse(path.as_bytes()).unwrap();
        let bytes = tree.encode().unwrap();

        let selected = select::select(JsonRef::new(&bytes), &path, &mut unlimited()).unwrap();
        let expected = Vec::from_iter(path.select(&tree).into_iter().cloned());
        prop_assert_eq!(Vec::from_iter(selected.into_iter().map(tree_of)), expected);
    }

    #[test]
    fn edits_agree_with_the_tree(tree in documents(), value in documents(), path in SINGLE_PATH) {
        let path = Path::parse(path.as_bytes()).unwrap();
        let tree_bytes = tree.encode().unwrap();
        let value_bytes = value.encode().unwrap();
        let document = JsonRef::new(&tree_bytes);
        let or_unchanged = |changed: Option<build::Document>| {
            changed.map_or(tree_bytes.clone(), |changed| changed.0)
        };

        for kind in [Edit::Set, Edit::Insert, Edit::Replace, Edit::Append] {
            let mut expected = tree.clone();
            path.edit(&mut expected, kind, value.clone()).unwrap();

            let value = JsonRef::new(&value_bytes);
            let changed = edit::edit(document, &path, kind, value, &mut unlimited());
            prop_assert_eq!(changed.map(or_unchanged), expected.encode());
        }

        let mut expected = tree.clone();
        let expected = path.remove(&mut expected).and_then(|()| expected.encode());
        let changed = edit::remove(document, &path, &mut unlimited());
        prop_assert_eq!(changed.map(or_unchanged), expected);
    }

    #[test]
    fn damaged_document_causes_no_panic(tree in documents(), offset: usize, byte: u8) {
        let intact = tree.encode().unwrap();
        let results = read_in_every_way(JsonRef::new(&intact), JsonRef::new(&intact));
        prop_assert!(results.iter().all(Result::is_ok));

        let mut damaged = intact.clone();
        damaged[offset % intact.len()] = byte;
        let _ = read_in_every_way(JsonRef::new(&damaged), JsonRef::new(&intact));
    }
}
