//! The text of JSON values, as TiDB prints it.

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::build::ENTRY_WORK;
use super::view::{JsonRef, View};
use crate::meter::Meter;
use crate::text::{push_char, push_display, take_char};
use crate::time::FSP_MAX;
use crate::{Result, real_text};

pub(super) fn print_string(mut text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');

    while let Some(character) = take_char(&mut text) {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => push_display(out, character.escape_default()),
            // Go also escapes the two separators that end a line in JavaScript.
            ..' ' | '\u{2028}' | '\u{2029}' => {
                push_display(out, format_args!("\\u{:04x}", u32::from(character)))
            }
            _ => push_char(out, character),
        }
    }

    out.push(b'"');
}

/// A double has an exponent only if it is very small or large: `1e-7`, `100` and `1e+21`.
fn double_text(double: f64) -> String {
    if double == 0.0 || (1e-6..1e21).contains(&double.abs()) {
        real_text(double)
    } else if double.abs() < 1.0 {
        format!("{double:e}")
    } else {
        format!("{double:e}").replace('e', "e+")
    }
}

/// Appends the text of a scalar. It appends nothing for a container.
pub(super) fn print_scalar(scalar: View<'_>, out: &mut Vec<u8>) {
    match scalar {
        View::Null => out.extend_from_slice(b"null"),
        View::Boolean(boolean) => push_display(out, boolean),
        View::Integer(integer) => push_display(out, integer),
        View::Unsigned(integer) => push_display(out, integer),
        View::Double(double) => push_display(out, double_text(double)),
        View::String(text) => print_string(text, out),
        View::Time(time) => {
            let time = time.with_type(time.kind(), FSP_MAX);
            push_display(out, format_args!("\"{time}\""));
        }
        View::Duration(duration) => {
            push_display(out, format_args!("\"{}\"", duration.text(FSP_MAX)));
        }
        View::Opaque(sql_type, bytes) => {
            let encoded = BASE64_STANDARD.encode(bytes);
            push_display(out, format_args!("\"base64:type{sql_type}:{encoded}\""));
        }
        View::Array(_) | View::Object(_) => {}
    }
}

/// Appends the text of a value, and reserves its memory.
pub fn print(value: JsonRef<'_>, meter: &mut Meter, out: &mut Vec<u8>) -> Result<()> {
    let Some(container) = value.container()? else {
        let start = out.len();
        print_scalar(value.view()?, out);

        meter.work(ENTRY_WORK + value.size())?;
        return meter.reserve(out.len() - start);
    };

    out.push(if container.is_object { b'{' } else { b'[' });
    for (index, member) in container.members().enumerate() {
        let member = member?;
        let start = out.len();

        if index > 0 {
            out.extend_from_slice(b", ");
        }
        if container.is_object {
            print_string(member.key, out);
            out.extend_from_slice(b": ");
        }

        meter.work(ENTRY_WORK + member.key.len())?;
        meter.reserve(out.len() - start)?;
        print(member.value, meter, out)?;
    }
    out.push(if container.is_object { b'}' } else { b']' });

    Ok(())
}
