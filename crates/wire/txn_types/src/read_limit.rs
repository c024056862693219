//! A field of `kvrpcpb.Context` that lowers `storage.max-read-size` for one batch get.

use kvproto_core::kvrpcpb::Context;

/// Far above the field numbers of kvproto.
const READ_LIMIT_FIELD: u32 = 20_160;

/// Asks the store to fail rather than to return more than `bytes`. An older store ignores that.
pub fn set_read_limit(context: &mut Context, bytes: usize) {
    context
        .unknown_fields
        .add_varint(READ_LIMIT_FIELD, bytes as u64);
}

/// Returns that limit.
#[must_use]
pub fn read_limit_of(context: &Context) -> Option<usize> {
    let field = context.unknown_fields.get(READ_LIMIT_FIELD)?;
    usize::try_from(*field.varint.last()?).ok()
}
