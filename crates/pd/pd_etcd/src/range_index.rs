//! An interval tree: finds the key ranges that contain a key, without visiting the others.
//!
//! It is a treap ordered by start key. Each node knows the range of its subtree that ends last, so
//! that a search skips a subtree whose ranges all end before the key.

use std::cmp::Ordering;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use super::key_range::KeyRange;

type Tree = Option<Box<Node>>;

/// A set of key ranges, each with a unique id.
#[derive(Debug, Default)]
pub struct RangeIndex {
    root: Tree,
}

#[derive(Debug)]
struct Node {
    range: Arc<KeyRange>,
    id: u64,
    /// At least the priority of both children. It is a hash of the id, which balances the tree
    /// whatever the order of insertions.
    priority: u64,
    /// The range of this subtree with the largest end.
    ends_last: Arc<KeyRange>,
    left: Tree,
    right: Tree,
}

impl RangeIndex {
    /// Adds a range. The index must not contain `id` yet.
    pub fn insert(&mut self, range: Arc<KeyRange>, id: u64) {
        let (before, after) = split(self.root.take(), (range.start(), id));
        let node = Node {
            ends_last: Arc::clone(&range),
            range,
            id,
            priority: BuildHasherDefault::<DefaultHasher>::default().hash_one(id),
            left: None,
            right: None,
        };

        self.root = merge(merge(before, Some(Box::new(node))), after);
    }

    /// Removes the range that was inserted with `id`, if the index contains it.
    pub fn remove(&mut self, range: &KeyRange, id: u64) {
        self.root = without(self.root.take(), (range.start(), id));
    }

    /// Returns the ids of the ranges that contain `key`.
    pub fn containing(&self, key: &[u8]) -> Vec<u64> {
        let mut ids = Vec::new();
        search(self.root.as_deref(), key, &mut ids);
        ids
    }
}

impl Node {
    /// The node's place in the order of the tree.
    fn place(&self) -> (&[u8], u64) {
        (self.range.start(), self.id)
    }

    /// Recomputes `ends_last` after a child has changed.
    fn update(&mut self) {
        let mut ends_last = &self.range;

        for child in self.left.iter().chain(&self.right) {
            if child.ends_last.ends_after(ends_last) {
                ends_last = &child.ends_last;
            }
        }

        self.ends_last = Arc::clone(ends_last);
    }
}

fn search(node: Option<&Node>, key: &[u8], ids: &mut Vec<u64>) {
    let Some(node) = node else {
        return;
    };
    if node.ends_last.ends_before(key) {
        return;
    }

    search(node.left.as_deref(), key, ids);

    // The ranges on the right start no earlier than this one.
    if node.range.start() > key {
        return;
    }

    if node.range.contains(key) {
        ids.push(node.id);
    }
    search(node.right.as_deref(), key, ids);
}

/// Splits a tree into the nodes before `place` and the others.
fn split(tree: Tree, place: (&[u8], u64)) -> (Tree, Tree) {
    let Some(mut node) = tree else {
        return (None, None);
    };

    if node.place() < place {
        let (before, after) = split(node.right.take(), place);
        node.right = before;
        node.update();

        (Some(node), after)
    } else {
        let (before, after) = split(node.left.take(), place);
        node.left = after;
        node.update();

        (before, Some(node))
    }
}

/// Joins two trees. All nodes of `before` must precede those of `after`.
fn merge(before: Tree, after: Tree) -> Tree {
    match (before, after) {
        (None, tree) | (tree, None) => tree,
        (Some(mut before), Some(mut after)) => {
            if before.priority >= after.priority {
                before.right = merge(before.right.take(), Some(after));
                before.update();

                Some(before)
            } else {
                after.left = merge(Some(before), after.left.take());
                after.update();

                Some(after)
            }
        }
    }
}

/// Returns the tree without the node at `place`.
fn without(tree: Tree, place: (&[u8], u64)) -> Tree {
    let mut node = tree?;

    match place.cmp(&node.place()) {
        Ordering::Less => node.left = without(node.left.take(), place),
        Ordering::Greater => node.right = without(node.right.take(), place),
        Ordering::Equal => return merge(node.left.take(), node.right.take()),
    }

    node.update();
    Some(node)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn height(node: Option<&Node>) -> usize {
        node.map_or(0, |node| {
            1 + height(node.left.as_deref()).max(height(node.right.as_deref()))
        })
    }

    #[test]
    fn tree_stays_balanced_when_ranges_arrive_in_key_order() {
        let mut index = RangeIndex::default();

        for id in 0..4096u64 {
            index.insert(Arc::new(KeyRange::new(&id.to_be_bytes(), b"")), id);
        }

        assert!(height(index.root.as_deref()) < 48);
    }

    /// Short keys over a small alphabet. As a range end, they include the empty one and `\0`.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0..3u8, 0..3)
    }

    proptest! {
        #[test]
        fn index_finds_what_a_scan_of_all_ranges_finds(
            steps in vec((0..24u64, key(), key(), key()), 1..100)
        ) {
            let mut index = RangeIndex::default();
            let mut model: BTreeMap<u64, KeyRange> = BTreeMap::new();

            for (id, start, end, probe) in steps {
                if let Some(range) = model.remove(&id) {
                    index.remove(&range, id);
                } else {
                    let range = KeyRange::new(&start, &end);
                    index.insert(Arc::new(range.clone()), id);
                    model.insert(id, range);
                }

                let mut found = index.containing(&probe);
                found.sort_unstable();

                let matching = model.iter().filter(|(_, range)| range.contains(&probe));
                let expected: Vec<u64> = matching.map(|(id, _)| *id).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
