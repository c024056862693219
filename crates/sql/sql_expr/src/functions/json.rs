//! The JSON functions. A NULL document or path gives NULL, and a NULL value is JSON's null.

use sql_types::json::{Document, Edit, JsonRef, Member, Path};
use sql_types::{Error, Meter, Result, Value, code, json};

use crate::cache::Cache;
use crate::call::Call;
use crate::context::EvalContext;
use crate::params::{JsonOut, NodeState, Omittable, Rest, RestPairs};

type Text = &'static [u8];
type Doc = JsonRef<'static>;

/// The most memory of a parsed path for each byte of its text.
const PATH_BYTES_PER_BYTE: usize = 32;
/// The work of comparing two values, beside that for their bytes.
const COMPARISON_WORK: usize = 16;

/// Appends a result.
fn output(value: JsonRef<'_>, meter: &mut Meter, out: JsonOut<'_>) -> Result<()> {
    meter.reserve(value.size())?;

    value.write(out.0);
    Ok(())
}

/// The last value of each path of a call.
pub(crate) struct Paths(Vec<Cache<Path>>);

impl NodeState for Paths {
    fn new(call: &mut Call) -> Result<Paths> {
        Ok(Paths(call.args.iter().map(|_| Cache::default()).collect()))
    }
}

impl Paths {
    /// Returns the path with this index among the paths of the call.
    #[inline]
    fn get(&mut self, index: usize, text: &[u8], meter: &mut Meter) -> Result<&Path> {
        let parse = |meter: &mut Meter| {
            meter.reserve(text.len() * PATH_BYTES_PER_BYTE)?;
            Path::parse(text)
        };

        Ok(self.0[index].get(meter, text, &[], parse)?)
    }

    /// Returns whether a path is NULL. Like TiDB, it first parses the paths before that one, so
    /// JSON_EXTRACT(j, 'bad', NULL) is an error and JSON_EXTRACT(j, NULL, 'bad') is NULL.
    fn has_null<'a>(
        &mut self,
        texts: impl Iterator<Item = Option<&'a [u8]>>,
        meter: &mut Meter,
    ) -> Result<bool> {
        for (index, text) in texts.enumerate() {
            match text {
                Some(text) => self.get(index, text, meter)?,
                None => return Ok(true),
            };
        }
        Ok(false)
    }

    /// Returns the value at an optional path.
    fn narrow<'a>(
        &mut self,
        document: JsonRef<'a>,
        path: Omittable<&[u8]>,
        meter: &mut Meter,
    ) -> Result<Option<JsonRef<'a>>> {
        match path.0 {
            Some(text) => json::find(document, self.get(0, text, meter)?),
            None => Ok(Some(document)),
        }
    }

    /// The matches form an array, except that of a single path without a wildcard.
    pub(crate) fn extract(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        paths: Rest<'_, Text>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        let meter = &mut cx.meter;

        let mut found = Vec::new();
        for (index, text) in paths.iter().enumerate() {
            let Some(text) = text else {
                return Ok(None);
            };
            let path = self.get(index, text, meter)?;

            if paths.len() == 1 && !path.is_multi_valued() {
                let value = json::find(document, path)?;
                return value.map(|value| output(value, meter, out)).transpose();
            }
            found.extend(json::select(document, path, meter)?);
        }

        if found.is_empty() {
            return Ok(None);
        }
        json::write_array(&found, meter, out.0).map(Some)
    }

    /// A scalar has the length 1.
    pub(crate) fn length(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        path: Omittable<&[u8]>,
    ) -> Result<Option<usize>> {
        let Some(value) = self.narrow(document, path, &mut cx.meter)? else {
            return Ok(None);
        };

        Ok(Some(value.container()?.map_or(1, json::Container::count)))
    }

    pub(crate) fn contains(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        wanted: JsonRef<'_>,
        path: Omittable<&[u8]>,
    ) -> Result<Option<bool>> {
        let Some(value) = self.narrow(document, path, &mut cx.meter)? else {
            return Ok(None);
        };

        json::contains(value, wanted, &mut cx.meter).map(Some)
    }

    pub(crate) fn remove(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        paths: Rest<'_, Text>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        let meter = &mut cx.meter;
        if self.has_null(paths.iter(), meter)? {
            return Ok(None);
        }

        let mut edited = Edited::new(document, meter);
        for (index, text) in paths.iter().flatten().enumerate() {
            let path = self.get(index, text, meter)?;
            let changed = json::remove(edited.root(), path, meter)?;
            edited.update(changed, meter)?;
        }
        output(edited.root(), meter, out).map(Some)
    }

    /// Applies pairs of a path and a value from left to right.
    fn edit(
        &mut self,
        edit: Edit,
        meter: &mut Meter,
        document: JsonRef<'_>,
        changes: RestPairs<'_, Text, Doc>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        // JSON_ARRAY_APPEND takes its paths one by one, and the others take all at first.
        if edit != Edit::Append && self.has_null(changes.iter().map(|(path, _)| path), meter)? {
            return Ok(None);
        }

        let mut edited = Edited::new(document, meter);
        for (index, (text, value)) in changes.iter().enumerate() {
            let Some(text) = text else {
                return Ok(None);
            };
            let path = self.get(index, text, meter)?;

            let value = value.unwrap_or(JsonRef::NULL);
            let changed = json::edit(edited.root(), path, edit, value, meter)?;
            edited.update(changed, meter)?;
        }

        json::check_depth(edited.root(), meter)?;
        output(edited.root(), meter, out).map(Some)
    }

    pub(crate) fn set(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        changes: RestPairs<'_, Text, Doc>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        self.edit(Edit::Set, &mut cx.meter, document, changes, out)
    }

    pub(crate) fn insert(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        changes: RestPairs<'_, Text, Doc>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        self.edit(Edit::Insert, &mut cx.meter, document, changes, out)
    }

    pub(crate) fn replace(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        changes: RestPairs<'_, Text, Doc>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        self.edit(Edit::Replace, &mut cx.meter, document, changes, out)
    }

    pub(crate) fn array_append(
        &mut self,
        cx: &mut EvalContext,
        document: JsonRef<'_>,
        changes: RestPairs<'_, Text, Doc>,
        out: JsonOut<'_>,
    ) -> Result<Option<()>> {
        self.edit(Edit::Append, &mut cx.meter, document, changes, out)
    }
}

/// A document during a series of changes. Only its last version takes memory.
struct Edited<'a> {
    original: JsonRef<'a>,
    changed: Option<Document>,
    /// The free memory before the first change.
    bytes_left: usize,
}

impl<'a> Edited<'a> {
    fn new(original: JsonRef<'a>, meter: &Meter) -> Edited<'a> {
        Edited {
            original,
            changed: None,
            bytes_left: meter.bytes_left,
        }
    }

    fn root(&self) -> JsonRef<'_> {
        self.changed.as_ref().map_or(self.original, Document::root)
    }

    /// `None` leaves it as it is.
    fn update(&mut self, changed: Option<Document>, meter: &mut Meter) -> Result<()> {
        if let Some(document) = changed {
            document.keep_only(self.bytes_left, meter)?;
            self.changed = Some(document);
        }
        Ok(())
    }
}

pub(crate) fn merge(
    cx: &mut EvalContext,
    documents: Rest<'_, Doc>,
    out: JsonOut<'_>,
) -> Result<Option<()>> {
    let Some(documents) = documents.iter().collect::<Option<Vec<_>>>() else {
        return Ok(None);
    };
    cx.warn(Error::sql(
        code::DEPRECATED,
        "JSON_MERGE is deprecated and will be removed in a future release.",
    ));

    let merged = json::merge_preserve(&documents, &mut cx.meter)?;
    output(merged.root(), &mut cx.meter, out).map(Some)
}

/// A patch that is not an object replaces all before it, even NULL: `NULL` and `1` give `1`.
pub(crate) fn merge_patch(
    cx: &mut EvalContext,
    documents: Rest<'_, Doc>,
    out: JsonOut<'_>,
) -> Result<Option<()>> {
    let meter = &mut cx.meter;

    let mut first = 0;
    for (index, document) in documents.iter().enumerate() {
        if document
            .map(JsonRef::object)
            .transpose()?
            .flatten()
            .is_none()
        {
            first = index;
        }
    }
    let Some(target) = documents.get(first) else {
        return Ok(None);
    };

    let mut edited = Edited::new(target, meter);
    for patch in documents.iter().skip(first + 1).flatten() {
        let patched = json::merge_patch(edited.root(), patch, meter)?;
        edited.update(Some(patched), meter)?;
    }
    output(edited.root(), meter, out).map(Some)
}

pub(crate) fn object(
    cx: &mut EvalContext,
    pairs: RestPairs<'_, Text, Doc>,
    out: JsonOut<'_>,
) -> Result<()> {
    let mut members = Vec::new();
    for (key, value) in pairs.iter() {
        let Some(key) = key else {
            let message = "JSON documents may not contain NULL member names.";
            return Err(Error::sql(code::JSON_NULL_KEY, message));
        };
        let value = value.unwrap_or(JsonRef::NULL);
        members.push(Member { key, value });
    }

    let start = out.0.len();
    json::write_object(members, &mut cx.meter, out.0)?;
    json::check_depth(JsonRef::new(&out.0[start..]), &mut cx.meter)
}

pub(crate) fn array(cx: &mut EvalContext, values: Rest<'_, Doc>, out: JsonOut<'_>) -> Result<()> {
    let elements = Vec::from_iter(values.iter().map(|value| value.unwrap_or(JsonRef::NULL)));

    let start = out.0.len();
    json::write_array(&elements, &mut cx.meter, out.0)?;
    json::check_depth(JsonRef::new(&out.0[start..]), &mut cx.meter)
}

/// It changes only a text between double quotes, which must be a valid string.
pub(crate) fn unquote(text: &[u8], out: &mut Vec<u8>) -> Result<()> {
    let [b'"', escaped @ .., b'"'] = text else {
        out.extend_from_slice(text);
        return Ok(());
    };

    json::check_syntax(text)?;
    json::unescape(escaped, out);
    Ok(())
}

pub(crate) fn type_name(document: JsonRef<'_>) -> Result<&'static str> {
    let (_, name) = document.view()?.rank_and_name();

    Ok(name)
}

pub(crate) fn is_valid_document(_: JsonRef<'_>) -> bool {
    true
}

pub(crate) fn is_valid_text(text: &[u8]) -> bool {
    json::is_valid(text)
}

/// A value of any other type is not valid JSON, not even a number.
pub(crate) fn is_valid_other(_: Value<'_>) -> bool {
    false
}

/// A document that is not an array counts as its own only element.
pub(crate) fn member_of(
    cx: &mut EvalContext,
    candidate: JsonRef<'_>,
    document: JsonRef<'_>,
) -> Result<bool> {
    let Some(array) = document.array()? else {
        return Ok(document.compare(candidate)?.is_eq());
    };

    for element in array.values() {
        cx.meter.work(COMPARISON_WORK)?;
        if element?.compare(candidate)?.is_eq() {
            return Ok(true);
        }
    }
    Ok(false)
}
