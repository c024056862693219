//! Messages as plain data: the fields that are set, by name, with bytes in hex. Must never need a
//! message's type.

use protobuf::Message;
use protobuf::reflect::{ReflectFieldRef, ReflectValueRef};
use serde_json::{Map, Value};

pub(super) type Tree = Map<String, Value>;

pub(super) fn of(message: &dyn Message) -> Tree {
    let mut tree = Tree::new();
    for field in message.descriptor().fields() {
        let value = match field.get_reflect(message) {
            ReflectFieldRef::Optional(None) => continue,
            ReflectFieldRef::Optional(Some(one)) => value(one),
            ReflectFieldRef::Repeated(many) if many.len() == 0 => continue,
            ReflectFieldRef::Repeated(many) => {
                let items = (0..many.len()).map(|at| value(many.get(at).as_ref()));
                Value::Array(items.collect())
            }
            ReflectFieldRef::Map(_) => panic!("{}: a map", field.name()),
        };
        tree.insert(field.name().to_owned(), value);
    }
    tree
}

fn value(value: ReflectValueRef<'_>) -> Value {
    match value {
        ReflectValueRef::U32(number) => number.into(),
        ReflectValueRef::U64(number) => number.into(),
        ReflectValueRef::I32(number) => number.into(),
        ReflectValueRef::I64(number) => number.into(),
        ReflectValueRef::F32(number) => number.into(),
        ReflectValueRef::F64(number) => number.into(),
        ReflectValueRef::Bool(yes) => yes.into(),
        ReflectValueRef::String(text) => text.into(),
        ReflectValueRef::Bytes(bytes) => hex::encode(bytes).into(),
        ReflectValueRef::Enum(case) => case.name().into(),
        ReflectValueRef::Message(message) => Value::Object(of(message)),
    }
}
