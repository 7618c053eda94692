//! Places groups that are not shards: the meta group, and the replicas of a byzantine space.

/// The most voters of the meta group.
const META_VOTERS: usize = 5;

/// A node's region and zone.
pub type Site<'a> = (&'a str, &'a str);

/// Counts the `others` in a node's region and in its zone. A node without a zone shares none.
pub fn crowding<'a>(own: Site<'_>, others: impl Iterator<Item = Site<'a>>) -> (usize, usize) {
    others.filter(|other| other.0 == own.0).fold((0, 0), |(region, zone), other| {
        (region + 1, zone + usize::from(!own.1.is_empty() && other.1 == own.1))
    })
}

/// Yields the `spare` nodes in the order in which they best extend `members`: by region first and
/// zone second.
pub fn extend<'a, N: Copy + PartialEq>(
    mut members: Vec<N>,
    spare: &[N],
    site: impl Fn(N) -> Site<'a>,
) -> impl Iterator<Item = N> {
    std::iter::from_fn(move || {
        let left = spare.iter().copied().filter(|node| !members.contains(node));
        let best =
            left.min_by_key(|node| crowding(site(*node), members.iter().map(|it| site(*it))))?;
        members.push(best);
        Some(best)
    })
}

/// Returns the desired number of meta group voters.
///
/// `voter_regions` has the number of regions that each space restricts its voters to, or 0.
/// `replicas` is the most that any space asks for.
///
/// The group should survive what the spaces survive. With regions of three, one and one nodes, three
/// voters outlast the loss of any region, but five do not.
pub fn meta_voters(
    nodes_per_region: &[usize],
    mut voter_regions: impl Iterator<Item = usize>,
    replicas: usize,
) -> usize {
    let survives_region = |voters: usize| {
        nodes_per_region.iter().map(|nodes| (voters / 2).min(*nodes)).sum::<usize>() >= voters
    };
    if voter_regions.any(|regions| !matches!(regions, 1 | 2))
        && replicas < META_VOTERS
        && survives_region(3)
        && !survives_region(META_VOTERS)
    {
        return 3;
    }
    let nodes: usize = nodes_per_region.iter().sum();
    let odd = if nodes.is_multiple_of(2) { nodes.saturating_sub(1) } else { nodes };
    odd.clamp(1, META_VOTERS)
}
