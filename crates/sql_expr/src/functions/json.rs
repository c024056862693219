//! The JSON functions. A NULL document or path gives NULL, and a NULL value is JSON's null.

use std::collections::BTreeMap;

use sql_types::json::{Edit, Path};
use sql_types::{Context, Error, Json, Result, code};
use tipb::ScalarFuncSig as Sig;

use crate::call::{Call, Prepared, Row};
use crate::expr::Expr;
use crate::types::{Any, Arg as _, Doc, Str};

/// The last path of each argument.
struct Paths(Vec<Prepared<Path>>);

impl Paths {
    fn get(&mut self, row: Row<'_>, arg: usize) -> Result<&Path> {
        self.0.resize_with(row.len(), Prepared::new);
        self.0[arg].get([row.at(arg, Str), b""], || Path::parse(row.at(arg, Str)))
    }

    /// Returns whether the document or a path is NULL. Every `step`-th further argument is a path.
    /// Like TiDB, it first parses the paths before a NULL one, and passes them to `check`.
    fn has_null(
        &mut self,
        row: Row<'_>,
        step: usize,
        check: impl Fn(&Path) -> Result<()>,
    ) -> Result<bool> {
        let paths = (1..row.len()).step_by(step);
        let Some(null) = [0]
            .into_iter()
            .chain(paths)
            .find(|arg| row.at(*arg, Any).is_null())
        else {
            return Ok(false);
        };
        (1..null)
            .step_by(step)
            .try_for_each(|arg| check(self.get(row, arg)?))?;
        Ok(true)
    }

    /// Returns the value at the path in an optional argument.
    fn narrow<'a>(
        &mut self,
        document: &'a Json,
        row: Row<'_>,
        arg: usize,
    ) -> Result<Option<&'a Json>> {
        match arg < row.len() {
            true => Ok(self.get(row, arg)?.single()?.select(document).pop()),
            false => Ok(Some(document)),
        }
    }

    fn extract(&mut self, cx: &Context, row: Row<'_>) -> Result<Option<Json>> {
        if self.has_null(row, 1, |_| Ok(()))? {
            return Ok(None);
        }
        cx.check_size(row.at(0, Any).memory() * row.len())?;
        let (document, mut found) = (row.at(0, Doc)?, Vec::new());
        for arg in 1..row.len() {
            found.extend(self.get(row, arg)?.select(&document).into_iter().cloned());
        }
        let is_single = row.len() == 2 && !self.get(row, 1)?.is_multi_valued();
        Ok(if is_single || found.is_empty() {
            found.pop()
        } else {
            Some(Json::Array(found))
        })
    }
}

fn value(row: Row<'_>, arg: usize) -> Result<Json> {
    row.get(arg, Doc).unwrap_or(Ok(Json::Null))
}

fn edit(call: Call, edit: Edit) -> Result<Expr> {
    let mut paths = Paths(Vec::new());
    call.takes(3.., &[Doc::TYPE], &[Str::TYPE, Doc::TYPE])?
        .nullable(move |_, row| {
            let check = |path: &Path| match edit {
                Edit::Append => path.single().map(drop),
                _ => Ok(()),
            };
            if paths.has_null(row, 2, check)? {
                return Ok(None);
            }
            let mut document = row.at(0, Doc)?;
            for arg in (1..row.len()).step_by(2) {
                paths
                    .get(row, arg)?
                    .edit(&mut document, edit, value(row, arg + 1)?)?;
            }
            Ok(Some(document))
        })
}

fn contains(outer: &Json, inner: &Json) -> bool {
    match (outer, inner) {
        (Json::Object(members), Json::Object(wanted)) => wanted
            .iter()
            .all(|(key, inner)| members.get(key).is_some_and(|it| contains(it, inner))),
        (Json::Array(_), Json::Array(wanted)) => wanted.iter().all(|it| contains(outer, it)),
        (Json::Array(elements), _) => elements.iter().any(|it| contains(it, inner)),
        _ => outer.compare(inner).is_eq(),
    }
}

/// Merges adjacent objects, and concatenates all else.
fn merge(values: Vec<Json>) -> Json {
    let mut merged = Vec::new();
    for value in values {
        match (merged.last_mut(), value) {
            (Some(Json::Object(members)), Json::Object(more)) => {
                for (key, new) in more {
                    let both = members.remove(&key).into_iter().chain([new]).collect();
                    members.insert(key, merge(both));
                }
            }
            (_, value) => merged.push(value),
        }
    }
    match <[Json; 1]>::try_from(merged) {
        Ok([only]) => only,
        Err(all) => Json::Array(all.into_iter().flat_map(Json::into_elements).collect()),
    }
}

/// Applies a patch by RFC 7396.
fn patched(target: Json, patch: Json) -> Json {
    let (mut members, changes) = match (target, patch) {
        (Json::Object(members), Json::Object(changes)) => (members, changes),
        (_, Json::Object(changes)) => (BTreeMap::new(), changes),
        (_, other) => return other,
    };
    for (key, change) in changes {
        let old = members.remove(&key).unwrap_or_default();
        members.extend((change != Json::Null).then(|| (key, patched(old, change))));
    }
    Json::Object(members)
}

fn merge_patch(_: &mut Context, row: Row<'_>) -> Result<Option<Json>> {
    row.rest(1, Doc)
        .try_fold(row.get(0, Doc).transpose()?, |target, patch| {
            Ok(match patch.transpose()? {
                Some(patch @ Json::Object(_)) => target.map(|it| patched(it, patch)),
                other => other,
            })
        })
}

fn object(_: &mut Context, row: Row<'_>) -> Result<Json> {
    let null_key = || {
        Error::sql(
            code::JSON_NULL_KEY,
            "JSON documents may not contain NULL member names.",
        )
    };
    let member = |arg| {
        Ok((
            row.get(arg, Str).ok_or_else(null_key)?.to_vec(),
            value(row, arg + 1)?,
        ))
    };
    (0..row.len())
        .step_by(2)
        .map(member)
        .collect::<Result<_>>()
        .map(Json::Object)
}

fn unquote(_: &mut Context, text: &[u8]) -> Result<Vec<u8>> {
    match matches!(text, [b'"', .., b'"'])
        .then(|| Json::parse(text))
        .transpose()?
    {
        Some(Json::String(inner)) => Ok(inner),
        _ => Ok(text.to_vec()),
    }
}

pub(super) fn build(call: Call) -> Result<Expr> {
    let (mut paths, doc, text) = (Paths(Vec::new()), Doc::TYPE, Str::TYPE);
    match call.sig {
        Sig::JsonExtractSig => call
            .takes(2.., &[doc], &[text])?
            .nullable(move |cx, row| paths.extract(cx, row)),
        Sig::JsonUnquoteSig => call.unary(Str, unquote),
        Sig::JsonTypeSig => call.unary(Doc, |_, it| Ok(it?.rank_and_name().1)),
        Sig::JsonSetSig => edit(call, Edit::Set),
        Sig::JsonInsertSig => edit(call, Edit::Insert),
        Sig::JsonReplaceSig => edit(call, Edit::Replace),
        Sig::JsonArrayAppendSig => edit(call, Edit::Append),
        Sig::JsonRemoveSig => call.takes(2.., &[doc], &[text])?.nullable(move |_, row| {
            if paths.has_null(row, 1, |_| Ok(()))? {
                return Ok(None);
            }
            let mut document = row.at(0, Doc)?;
            (1..row.len()).try_for_each(|arg| paths.get(row, arg)?.remove(&mut document))?;
            Ok(Some(document))
        }),
        Sig::JsonMergeSig => call.takes(2.., &[], &[doc])?.variadic(|cx, row| {
            cx.warn(Error::sql(
                code::DEPRECATED,
                "JSON_MERGE is deprecated and will be removed in a future release.",
            ));
            Ok(merge(row.rest(0, Doc).flatten().collect::<Result<_>>()?))
        }),
        Sig::JsonMergePatchSig => call.takes(2.., &[], &[doc])?.nullable(merge_patch),
        Sig::JsonObjectSig => call.takes(0.., &[], &[text, doc])?.nullable(object),
        Sig::JsonArraySig => call.takes(0.., &[], &[doc])?.nullable(|_, row| {
            (0..row.len())
                .map(|arg| value(row, arg))
                .collect::<Result<_>>()
                .map(Json::Array)
        }),
        Sig::JsonValidJsonSig => call.map(Any, |_| true),
        Sig::JsonValidOthersSig => call.map(Any, |_| false),
        Sig::JsonValidStringSig => call.unary(Str, |_, it| Ok(Json::is_valid(it))),
        Sig::JsonContainsSig => call
            .takes(2.., &[doc, doc, text], &[])?
            .variadic(move |_, row| {
                let (outer, inner) = (row.at(0, Doc)?, row.at(1, Doc)?);
                Ok(paths.narrow(&outer, row, 2)?.map(|it| contains(it, &inner)))
            }),
        Sig::JsonLengthSig => call.takes(1.., &[doc, text], &[])?.variadic(move |_, row| {
            Ok(paths.narrow(&row.at(0, Doc)?, row, 1)?.map(|it| match it {
                Json::Array(elements) => elements.len(),
                Json::Object(members) => members.len(),
                _ => 1,
            }))
        }),
        Sig::JsonMemberOfSig => call.binary((Doc, Doc), |_, candidate, array| {
            let (candidate, elements) = (candidate?, array?.into_elements());
            Ok(elements.iter().any(|it| it.compare(&candidate).is_eq()))
        }),
        _ => super::vector::build(call),
    }
}
