use proptest::prelude::*;
use tidegate_proto::Key;
use tidegate_proto::document::{self, Dictionary, Part, parse_json};

use super::{Expression, Row, Value};

const ORDER: &str = r#"{"total": 10.10, "count": 3, "status": "paid", "none": null,
    "big": 9007199254740993, "huge": 1e100, "type": "hash", "odd name": 1,
    "customer": {"email": "Ann@Example.com"}, "tags": {"$set:string": ["a", "b"]},
    "items": [{"price": 0.1}, {"price": 0.2}, {"gift": true}],
    "at": {"$timestamp": "2027-03-24T09:05:00.500000Z"}}"#;

fn on(row: &Value, text: &str) -> Result<Value, String> {
    let (encoded, key) = (document::encode(row).unwrap(), Key::string("o-1").unwrap());
    let document = Part::new(Dictionary::parse(&encoded.dictionary).unwrap(), &encoded.value);
    let expression = Expression::parse("where", text).map_err(|it| it.to_string())?;
    expression.value(Row { key: key.as_bytes(), document })
}

fn of_order(text: &str) -> Result<Value, String> {
    on(&parse_json(ORDER.as_bytes()).unwrap(), text)
}

#[test]
fn numbers_are_exact() {
    for text in [
        "0.1 + 0.2 == 0.3",
        "total > 10 && total == 10.1 && total * count == 30.3",
        "items[0].price + items[1].price == 0.3",
        "big == 9007199254740993 && big != 9007199254740992 && big == 9007199254740993.0 + 0",
        "0.10000000000000000001 > decimal('0.1')",
        "huge > big && huge == 1e100 && -huge < 0.5",
        "7 / 2 == 3.5 && int(7 / 2) == 3 && -7 % 2 == -1 && 7.5 % 2 == 1.5",
        "2 / 3 == 0.666666666666666667 && 1 / 1073741824 * 1073741824 == 1",
        "9223372036854775807 + 1 == 9223372036854775808u",
        "double('0.1') == 0.1 && double('0.1') + 0.2 != 0.3 && double('inf') > huge",
    ] {
        assert_eq!(of_order(text), Ok(Value::Bool(true)), "{text}");
    }
    assert_eq!(of_order("total * 10"), Ok(Value::Int(101)));
    assert_eq!(of_order("total * count"), Ok(Value::Decimal { unscaled: 303, scale: 1 }));
}

#[test]
fn rows_are_read_by_their_fields() {
    for text in [
        "_key == 'o-1' && _row['odd name'] == 1 && type == 'hash' && none == null",
        "has(_row.total) && !has(_row.other) && has(customer.email) && !has(other.email)",
        "'a' in tags && size(tags) == 2 && 'email' in customer && status in ['open', 'paid']",
        "items.exists(it, it.gift) && items.filter(it, has(it.price)).map(it, it.price) == [0.1, 0.2]",
        "type(status) == string && type(total) in [int, double] && type(at) == timestamp",
        "customer.email.lowerAscii().split('@')[1] == 'example.com' && status.matches('^pa')",
        "customer == {'email': 'Ann@Example.com'} && status.substring(1, 3).replace('a', 'o') == 'oi'",
        "at > timestamp('2027-03-24') && at - duration('9h5m0.5s') == timestamp('2027-03-24T00:00:00Z')",
        "at.getMonth() == 2 && at.getMinutes() == 5 && string(at) == '2027-03-24T09:05:00.5Z'",
        "other > 1 || true",
    ] {
        assert_eq!(of_order(text), Ok(Value::Bool(true)), "{text}");
    }
}

#[test]
fn faults_name_fields_and_types_but_no_value() {
    for (text, fault) in [
        ("other > 1", "the row has no field other; test for it with has(_row.other)"),
        ("customer.email > 1", "string cannot be compared with int"),
        ("int(customer.email)", "a text is not an integer"),
        ("_row[status]", "a map has no field for a key"),
        ("count / 0", "a number is divided by zero"),
        ("big * big * big", "a number has more than 38 digits"),
        ("items.all(it, it.price > 0)", "a map has no field price"),
    ] {
        assert_eq!(of_order(text), Err(fault.to_owned()));
    }
}

#[test]
fn what_is_beyond_a_limit_is_refused() {
    let doubling = format!("[status]{}.size()", ".map(x, x + x + x + x)".repeat(20));
    let sharing = format!("[1]{}", ".map(x, [x, x, x, x])".repeat(20));
    let ten = "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]";
    let loops = format!("{}true{}", format!("{ten}.all(x, ").repeat(12), ")".repeat(12));
    for (text, why) in [
        (format!("'{}'", "x".repeat(9000)), "longer than"),
        (format!("{}1{}", "(".repeat(4000), ")".repeat(4000)), "nested deeper than 16"),
        (format!("{}true", "!".repeat(8000)), "more than 512 operators"),
        (format!("1{}", "+1".repeat(512)), "nested deeper than 64"),
        (format!("{}1", "true?1:".repeat(512)), "it"),
        (format!("a{}", ".a".repeat(512)), "nested deeper than 64"),
        ("status.matches('(a{1000}){1000}')".to_owned(), "a pattern is refused"),
        ("0.1 == 0.10000000000000000001".to_owned(), "too close"),
        ("now() > at".to_owned(), "there is no function now()"),
        ("has(total)".to_owned(), "has(_row.NAME)"),
        ("total >".to_owned(), "not CEL, at line 1, column 8"),
        (doubling, "steps"),
        (sharing, "steps"),
        (loops, "steps"),
    ] {
        let found = of_order(&text).unwrap_err();
        assert!(found.contains(why), "{text:.60}: {found}");
    }
    assert_eq!(of_order(&format!("{}1{}", "(".repeat(16), ")".repeat(16))), Ok(Value::Int(1)));
}

/// Conditions without division and decimals, where the specification holds as it is.
fn conditions() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        (-9..9).prop_map(|it| format!("({it})")),
        Just("a".to_owned()),
        Just("size(l)".to_owned()),
        Just("missing".to_owned())
    ];
    let number = leaf.prop_recursive(2, 6, 2, |inner| {
        (inner.clone(), "[-+*%]", inner).prop_map(|(one, how, two)| format!("({one} {how} {two})"))
    });
    let comparison = (number.clone(), "<|<=|==|!=|>", number.clone())
        .prop_map(|(one, how, two)| format!("{one} {how} {two}"));
    let listed = number.clone().prop_map(|it| format!("{it} in l.map(x, x * 2)"));
    let each =
        ("all|exists|exists_one", number).prop_map(|(how, it)| format!("l.{how}(x, 6 % x > {it})"));
    prop_oneof![comparison, listed, each].prop_recursive(2, 6, 2, |inner| {
        (inner.clone(), r"&&|\|\||&& !", inner)
            .prop_map(|(one, how, two)| format!("({one}) {how} ({two})"))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn conditions_agree_with_the_interpreter_of_the_crate(text in conditions(), a in -9_i64..9, l in prop::collection::vec(0_i64..5, 0..4)) {
        let mut context = cel::Context::default();
        context.add_variable_from_value("a", a);
        context.add_variable_from_value("l", l.clone());
        let theirs = cel::Program::compile(&text).unwrap().execute(&context).ok().map(|it| it == cel::Value::Bool(true));
        let row = vec![("a".to_owned(), Value::Int(a)), ("l".to_owned(), Value::Array(l.into_iter().map(Value::Int).collect()))];
        prop_assert_eq!(on(&Value::Object(row), &text).ok().map(|it| it == Value::Bool(true)), theirs);
    }

    #[test]
    fn any_text_is_refused_or_evaluated(text in r#"[-+*/!?:.,()\[\]{}'"\\<>=&|a1eré\n `]{0,40}"#) {
        prop_assert_eq!(of_order(&text), of_order(&text));
    }
}
