//! Decides the next change to the PD group. No IO.
//!
//! 1. A member leaves with its store, or when it has been down for too long. A running one first
//!    waits for another server to take its place.
//! 2. The number of voters is odd. An even number would need a larger quorum and tolerate no more
//!    failures, so the member that is left over is a learner.
//! 3. Embedded members are spread by `location-labels`: a server that improves the isolation is
//!    invited, and then the member that is one too many leaves.
//! 4. The leader hands over if its disk is almost full, or to a member with a higher priority.
//! 5. Slow is not down. While a member is unsteady, the leader starts no change that can wait, and
//!    does not undo one that it has started.

use std::cmp::Reverse;

/// The values of a store's location labels, from the widest to the narrowest.
pub(crate) type Location = Vec<Option<String>>;

/// One member of the group.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberState {
    pub(crate) id: u64,
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    /// The member responds and has caught up.
    pub(crate) is_healthy: bool,
    /// It has lately both passed and failed a probe, so `is_healthy` may be chance.
    pub(crate) is_unsteady: bool,
    /// Its store is being removed, or it has been down for too long.
    pub(crate) is_leaving: bool,
    pub(crate) is_low_on_space: bool,
    pub(crate) priority: i32,
    /// The id and the location of its store, if it is embedded.
    pub(crate) host: Option<(u64, Location)>,
}

impl MemberState {
    fn is_steadily_down(&self) -> bool {
        !self.is_healthy && !self.is_unsteady
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Remove(u64),
    Promote(u64),
    Demote(u64),
    TransferLeader(u64),
    /// Lets the server of this store add a member although the group is full.
    Invite(u64),
}

/// `spare` has the running stores whose servers could add a member. `max` is the wanted number of
/// members.
pub(crate) fn next_action(
    members: &[MemberState],
    spare: &[(u64, Location)],
    max: usize,
) -> Option<Action> {
    let staying: Vec<_> = members.iter().filter(|it| !it.is_leaving).collect();
    let ready = || staying.iter().filter(|it| it.is_healthy);
    let learner = ready()
        .find(|it| !it.is_voter)
        .map(|it| Action::Promote(it.id));
    let voters = members.iter().filter(|it| it.is_voter).count();
    let is_steady = members.iter().all(|member| !member.is_unsteady);
    let is_settled = is_steady && ready().count() == members.len();
    let may_go = |it: &&MemberState| !it.is_healthy || spare.is_empty() || ready().count() >= max;
    let leaving = members.iter().filter(|it| it.is_leaving).filter(may_go);
    let leaving = leaving
        .min_by_key(|it| it.is_healthy)
        .filter(|_| ready().count() > 0);
    let surplus = || least_useful(members).filter(|_| is_settled && members.len() > max);
    if let Some(member) = leaving.or_else(surplus) {
        let needs_successor = member.is_voter && member.is_healthy && voters % 2 == 1;
        let successor = ready().find(|it| !it.is_voter && it.id != member.id && needs_successor);
        return Some(successor.map_or(Action::Remove(member.id), |it| Action::Promote(it.id)));
    }
    let learners = ready().filter(|it| !it.is_voter).count();
    if learners > voters % 2 {
        return learner;
    }
    if voters % 2 == 0 {
        let followers = members.iter().filter(|it| it.is_voter && !it.is_leader);
        let worst = followers.min_by_key(|member| {
            (
                !member.is_steadily_down(),
                member.is_healthy,
                !member.is_leaving,
            )
        })?;

        // Four voters tolerate one failure, as three do, so the leader can wait until it knows
        // which one is worst. With two voters, the failure of either stops the group.
        let should_wait = !is_steady && voters > 2 && !worst.is_steadily_down();
        return (!should_wait).then_some(Action::Demote(worst.id));
    }

    let fitness = |member: &MemberState| {
        (
            !member.is_low_on_space,
            !member.is_unsteady,
            member.priority,
            member.is_leader,
        )
    };
    let best = members
        .iter()
        .filter(|it| it.is_voter && it.is_healthy)
        .max_by_key(|it| fitness(it));
    if let Some(best) = best.filter(|it| !it.is_leader && !it.is_leaving) {
        return Some(Action::TransferLeader(best.id));
    }
    better_host(members, spare)
        .filter(|_| is_settled && members.len() == max)
        .map(Action::Invite)
}

/// Scores how far apart the locations are. A difference in a wider label counts 100 times more.
fn isolation<'a>(locations: impl Iterator<Item = &'a Location>) -> u64 {
    let all: Vec<_> = locations.collect();
    let distance = |one: &Location, other: &Location| {
        let differs =
            |pair: (&Option<String>, &Option<String>)| matches!(pair, (Some(a), Some(b)) if a != b);
        let level = one.iter().zip(other).position(differs)?;
        Some(100_u64.saturating_pow(u32::try_from(one.len() - level - 1).ok()?))
    };
    let pairs = all
        .iter()
        .enumerate()
        .flat_map(|(at, one)| all[..at].iter().map(move |other| (*one, *other)));
    pairs
        .filter_map(|(one, other)| distance(one, other))
        .fold(0, u64::saturating_add)
}

fn locations_without(members: &[MemberState], id: u64) -> impl Iterator<Item = &Location> {
    let others = members.iter().filter(move |it| it.id != id);
    others.filter_map(|it| it.host.as_ref().map(|(_, location)| location))
}

/// Returns the embedded member that adds least to the isolation. Of equal ones it is the newest,
/// whose address the fewest clients know.
fn least_useful(members: &[MemberState]) -> Option<&MemberState> {
    let embedded = members
        .iter()
        .filter_map(|it| Some((it, it.host.as_ref()?.0)));
    let ranked = embedded
        .max_by_key(|(it, store_id)| (isolation(locations_without(members, it.id)), *store_id));
    ranked.map(|(member, _)| member)
}

/// Returns the spare store with which in place of one member the isolation is best, if it improves.
fn better_host(members: &[MemberState], spare: &[(u64, Location)]) -> Option<u64> {
    let now = isolation(locations_without(members, 0));
    let embedded = || members.iter().filter(|it| it.host.is_some());
    let swaps = spare.iter().flat_map(|(store_id, location)| {
        let swapped =
            move |it: &MemberState| isolation(locations_without(members, it.id).chain([location]));
        embedded().map(move |it| (swapped(it), Reverse(*store_id)))
    });
    swaps
        .max()
        .filter(|(then, _)| *then > now)
        .map(|(_, Reverse(store_id))| store_id)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::Action::*;
    use super::*;

    /// Each word is a member: its zone, then `l`earner, `d`own, `u`nsteady, `o`ffline, `f`ull or
    /// `p`riority. The first member leads. `spare` has the zones of the stores 11, 12 and so on.
    #[test_case("A Al", "" => None; "a second member has no vote")]
    #[test_case("A Al Al", "" => Some(Promote(2)); "a third member")]
    #[test_case("A A Al", "" => Some(Promote(3)); "the second promotion")]
    #[test_case("A Al Ald", "" => None; "the third member is down")]
    #[test_case("A A", "" => Some(Demote(2)); "back from three")]
    #[test_case("A A Ado", "A" => Some(Remove(3)); "a lost member")]
    #[test_case("A A Ao", "A" => None; "a leaving member waits for a successor")]
    #[test_case("A A Ao Al", "A" => Some(Promote(4)); "the successor gets its vote first")]
    #[test_case("A A Ao A", "A" => Some(Remove(3)); "then the member leaves")]
    #[test_case("Ao Al", "" => Some(Promote(2)); "the only voter leaves")]
    #[test_case("Ao", "" => None; "the last member stays")]
    #[test_case("A A B", "BCC" => Some(Invite(12)); "a third zone")]
    #[test_case("A A B C", "B" => Some(Remove(2)); "the newer of two in one zone")]
    #[test_case("A B C", "ABC" => None; "three zones")]
    #[test_case("Af Af A", "" => Some(TransferLeader(3)); "a full disk")]
    #[test_case("A Ap Apd", "" => Some(TransferLeader(2)); "a higher priority")]
    #[test_case("A Apu A", "" => None; "a higher priority on a slow server")]
    #[test_case("Af Au Af", "" => Some(TransferLeader(2)); "full is worse than slow")]
    #[test_case("A Al A A", "" => Some(Promote(2)); "a surplus voter gets a successor")]
    #[test_case("A Al Au A", "" => None; "a surplus voter stays while a member is slow")]
    #[test_case("A Adu A A", "" => None; "one missed probe does not undo a promotion")]
    #[test_case("A Adu Ad A", "" => Some(Demote(3)); "a dead voter among slow ones")]
    #[test_case("A Au", "" => Some(Demote(2)); "two voters do not wait")]
    #[test_case("A Au B", "C" => None; "no invitation while a member is slow")]
    fn action(members: &str, spare: &str) -> Option<Action> {
        let location = |zone: &str| vec![Some(zone[..1].to_owned())];
        let members = (1..).zip(members.split(' ')).map(|(id, word)| MemberState {
            id,
            is_leader: id == 1,
            is_voter: !word.contains('l'),
            is_healthy: !word.contains('d'),
            is_unsteady: word.contains('u'),
            is_leaving: word.contains('o'),
            is_low_on_space: word.contains('f'),
            priority: word.contains('p').into(),
            host: Some((id, location(word))),
        });
        let spare = (0..spare.len()).map(|at| (11 + at as u64, location(&spare[at..])));
        next_action(&members.collect::<Vec<_>>(), &spare.collect::<Vec<_>>(), 3)
    }
}
