//! Fills a document's template with the values of Rust constants.
//!
//! A placeholder names a format, a file below `crates`, and a constant at the top level of that
//! file: `{{size pd/pd/src/frontend.rs MESSAGE_BYTES_MAX}}` becomes `16 MiB`. The constants are
//! read from the sources, so they need not be public, and a binary can have them too.

use anyhow::{Context, bail};
use syn::{BinOp, Expr, Item, Lit};

/// The units of a size in bytes and of a time in seconds, the largest first.
const SIZE_UNITS: [(u64, &str); 4] = [
    (1 << 30, "GiB"),
    (1 << 20, "MiB"),
    (1 << 10, "KiB"),
    (1, "bytes"),
];
const TIME_UNITS: [(u64, &str); 2] = [(60, "min"), (1, "s")];

/// Replaces each placeholder. `read_source` returns the text of a file below `crates`.
pub(crate) fn fill(
    template: &str,
    read_source: impl Fn(&str) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let mut document = String::new();
    let mut rest = template;

    while let Some((text, opened)) = rest.split_once("{{") {
        let (placeholder, after) = opened.split_once("}}").context("unclosed placeholder")?;
        let value = expand(placeholder, &read_source)
            .with_context(|| format!("failed to fill in `{placeholder}`"))?;

        document.push_str(text);
        document.push_str(&value);
        rest = after;
    }

    document.push_str(rest);
    Ok(document)
}

fn expand(
    placeholder: &str,
    read_source: &impl Fn(&str) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let words = Vec::from_iter(placeholder.split_whitespace());
    let &[format, path, name] = words.as_slice() else {
        bail!("expected a format, a file and a constant");
    };

    let file = syn::parse_file(&read_source(path)?)?;
    let expression = definition(&file, name)?;

    match format {
        "count" => Ok(with_separators(integer(&file, expression)?)),
        "size" => Ok(with_unit(integer(&file, expression)?, &SIZE_UNITS)),
        "time" => Ok(with_unit(integer(&file, expression)?, &TIME_UNITS)),
        "percent" => Ok(format!("{:.0} %", 100.0 * fraction(expression)?)),
        _ => bail!("the formats are count, size, time and percent"),
    }
}

fn definition<'a>(file: &'a syn::File, name: &str) -> anyhow::Result<&'a Expr> {
    let found = file.items.iter().find_map(|item| match item {
        Item::Const(constant) if constant.ident == name => Some(&*constant.expr),
        _ => None,
    });

    found.with_context(|| format!("the file has no constant {name}"))
}

/// Evaluates the few kinds of expressions that limits are written with. A time is in seconds.
fn integer(file: &syn::File, expression: &Expr) -> anyhow::Result<u64> {
    match expression {
        Expr::Lit(literal) => match &literal.lit {
            Lit::Int(digits) => Ok(digits.base10_parse()?),
            _ => bail!("expected an integer"),
        },
        Expr::Paren(inner) => integer(file, &inner.expr),
        Expr::Path(other) => {
            let name = other.path.get_ident();
            let name = name.context("expected a constant of the same file")?;

            integer(file, definition(file, &name.to_string())?)
        }
        Expr::Binary(binary) => {
            let left = integer(file, &binary.left)?;
            let right = integer(file, &binary.right)?;

            match binary.op {
                BinOp::Add(_) => Ok(left + right),
                BinOp::Mul(_) => Ok(left * right),
                BinOp::Shl(_) => Ok(left << right),
                _ => bail!("the operators are +, * and <<"),
            }
        }
        Expr::Call(call) => {
            let argument = call.args.first().context("expected an argument")?;

            Ok(unit_of(&call.func)? * integer(file, argument)?)
        }
        _ => bail!("this kind of expression is not evaluated"),
    }
}

/// Returns the seconds or bytes that an argument of 1 means to a constructor.
fn unit_of(constructor: &Expr) -> anyhow::Result<u64> {
    let Expr::Path(function) = constructor else {
        bail!("expected the name of a function");
    };
    let last_segment = function.path.segments.last().context("empty path")?;

    match last_segment.ident.to_string().as_str() {
        "from_secs" | "ReadableSize" => Ok(1),
        "from_mins" => Ok(60),
        "mb" => Ok(1 << 20),
        name => bail!("the function {name} is not evaluated"),
    }
}

fn fraction(expression: &Expr) -> anyhow::Result<f64> {
    if let Expr::Lit(literal) = expression
        && let Lit::Float(digits) = &literal.lit
    {
        return Ok(digits.base10_parse()?);
    }
    bail!("expected a fraction, such as 0.5")
}

/// Writes `value` in the largest unit that needs no rounding.
fn with_unit(value: u64, units: &[(u64, &str)]) -> String {
    let exact_unit = units.iter().find(|(size, _)| value.is_multiple_of(*size));
    let (size, name) = exact_unit.expect("the smallest unit is 1");

    format!("{} {name}", with_separators(value / size))
}

fn with_separators(value: u64) -> String {
    match value {
        0..1000 => value.to_string(),
        _ => format!("{},{:03}", with_separators(value / 1000), value % 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
        const KEYS_MAX: usize = 1_000_050;
        pub const PART_BYTES: usize = 896 << 20;
        const TOTAL_BYTES: usize = 2 * (PART_BYTES + 0);
        const TIMEOUT: Duration = Duration::from_secs(120);
        const SHARE: f64 = 0.85;
        const COMPUTED: usize = size_of::<u64>();
    ";

    fn filled(template: &str) -> anyhow::Result<String> {
        fill(template, |_| Ok(SOURCE.to_owned()))
    }

    #[test]
    fn constants_are_written_in_their_formats() {
        let template = "{{count a.rs KEYS_MAX}} keys, {{size a.rs TOTAL_BYTES}}, \
                        {{time a.rs TIMEOUT}}, {{percent a.rs SHARE}}.";

        let expected = "1,000,050 keys, 1,792 MiB, 2 min, 85 %.";
        assert_eq!(filled(template).unwrap(), expected);
    }

    #[test]
    fn placeholder_without_a_value_is_an_error() {
        for template in [
            "{{count a.rs RENAMED}}",
            "{{count a.rs COMPUTED}}",
            "{{words a.rs KEYS_MAX}}",
            "{{count KEYS_MAX}}",
            "{{count a.rs KEYS_MAX",
        ] {
            assert!(filled(template).is_err(), "{template}");
        }
    }
}
