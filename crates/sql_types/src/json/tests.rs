//! The binary form, the order and the paths of JSON.

use super::*;

fn json(text: &str) -> Json {
    Json::parse(text.as_bytes()).unwrap()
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
    bytes[16] = 0;
    assert!(Json::decode(&bytes).is_err());
}

#[test]
fn keys_have_the_order_of_the_values() {
    let ascending = r#"[null, -1e30, 0.5, 1, 9223372036854775807, 9223372036854775808, "", "a",
        {"b": 1}, {"b": 2}, {"a": 1, "b": 1}, [], [1], [1, null], [2], false, true]"#;
    for pair in json(ascending).into_elements().windows(2) {
        let (mut a, mut b) = (Vec::new(), Vec::new());
        pair[0].write_key(&mut a);
        pair[1].write_key(&mut b);
        assert!(a < b && pair[0].compare(&pair[1]).is_lt(), "{pair:?}");
    }
}

#[test]
fn paths_select_each_value_once() {
    let document = json(r#"{"a": [1, {"a": 2}, 3], "b c": 4}"#);
    for (path, expected) in [
        (r#"$."b c"[0]"#, Some("[4]")),
        ("$.a[last - 1].*", Some("[2]")),
        ("$.a[2 to 9]", Some("[3]")),
        ("$**.a**[0].a", Some("[2]")),
        ("$.a[2 to 1]", None),
        ("$**", None),
        ("a", None),
    ] {
        let select = |it: Path| Json::Array(it.select(&document).into_iter().cloned().collect());
        assert_eq!(
            Path::parse(path.as_bytes()).ok().map(select),
            expected.map(json),
            "{path}"
        );
    }
}
