//! How many partitions each member is to own: its weight's share, as far as zones allow.
#![expect(
    clippy::indexing_slicing,
    reason = "members and zones are numbered once, and every table has a place for each"
)]

use std::collections::BTreeSet;

use super::Member;
use crate::dynamo::key::PARTITIONS;

/// What one partition's owners must satisfy, and how many partitions each member is to own.
///
/// Members and zones are numbered in the order of the members given.
#[derive(Debug)]
pub(super) struct Quotas {
    /// The zone of each member.
    pub(super) zone_of: Vec<usize>,
    /// How many owners of a partition may share a zone with an owner before them.
    pub(super) doubles: usize,
    /// Partitions of each member; they add up to all replicas of all partitions.
    pub(super) of: Vec<usize>,
    /// The members that gain no partition; none, if the others could not take all.
    pub(super) spared: Vec<bool>,
}

/// A share before rounding.
#[derive(Debug, Clone, Copy)]
struct Share {
    num: i128,
    den: i128,
}

#[derive(Debug, Clone, Copy)]
struct QuotaRange {
    low: i128,
    high: i128,
}

/// The quotas of these members at `n` owners a partition. Members that own more now (`have`) are
/// rounded up first, so that rounding moves nothing. Spared members get no more than they have.
pub(super) fn quotas(members: &[Member], n: usize, have: &[usize], spared: &[bool]) -> Quotas {
    let names: BTreeSet<&str> = members.iter().map(|m| m.zone.as_str()).collect();
    let number = |zone: &str| names.iter().take_while(|name| **name < zone).count();
    let zone_of: Vec<usize> = members.iter().map(|m| number(&m.zone)).collect();
    let doubles = n.saturating_sub(names.len());
    let mut members_of = vec![Vec::new(); names.len()];
    for (i, &zone) in zone_of.iter().enumerate() {
        members_of[zone].push(i);
    }
    let bounds = |spared: &[bool]| {
        let cap = |(&is_spared, &held): (&bool, &usize)| QuotaRange {
            low: 0,
            high: if is_spared { wide(held) } else { rows(1) },
        };
        let caps: Vec<QuotaRange> = spared.iter().zip(have).map(cap).collect();
        let zone = |there: &Vec<usize>| QuotaRange {
            low: i128::from(names.len() <= n) * rows(1),
            high: rows(there.len().min(1 + doubles)).min(there.iter().map(|&i| caps[i].high).sum()),
        };
        let zones: Vec<QuotaRange> = members_of.iter().map(zone).collect();
        (caps, zones)
    };
    let mut spared = spared.to_vec();
    let (mut caps, mut zones) = bounds(&spared);
    let room: i128 = zones.iter().map(|zone| zone.high).sum();
    if room < rows(n) || zones.iter().any(|zone| zone.low > zone.high) {
        spared.fill(false);
        (caps, zones) = bounds(&spared);
    }
    let shares = shares(members, n, &members_of, &zones, &caps);
    let of = round(&shares, n, &zone_of, &zones, have);
    Quotas {
        zone_of,
        doubles,
        of,
        spared,
    }
}

fn wide(number: usize) -> i128 {
    i128::try_from(number).unwrap_or(i128::MAX)
}

/// The number of partitions, multiplied by `times`.
fn rows(times: usize) -> i128 {
    i128::from(PARTITIONS) * wide(times)
}

/// First by weight alone, then by zone, then by weight within the zone.
fn shares(
    members: &[Member],
    n: usize,
    members_of: &[Vec<usize>],
    zones: &[QuotaRange],
    caps: &[QuotaRange],
) -> Vec<Share> {
    let total = Share {
        num: rows(n),
        den: 1,
    };
    let weights: Vec<i128> = members.iter().map(|m| m.weight.max(1).into()).collect();
    let mut shares = share_out(&weights, total, caps);
    let den = shares.iter().map(|s| s.den).max().unwrap_or(1);
    let weights: Vec<i128> = shares.iter().map(|s| s.num * (den / s.den)).collect();
    let zone_weight = |there: &Vec<usize>| there.iter().map(|&i| weights[i]).sum();
    let zone_weights: Vec<i128> = members_of.iter().map(zone_weight).collect();
    for (there, share) in members_of
        .iter()
        .zip(share_out(&zone_weights, total, zones))
    {
        let weights: Vec<i128> = there.iter().map(|&i| weights[i]).collect();
        let caps: Vec<QuotaRange> = there.iter().map(|&i| caps[i]).collect();
        for (&i, own) in there.iter().zip(share_out(&weights, share, &caps)) {
            shares[i] = own;
        }
    }
    shares
}

/// Divides `total` by weight, within bounds that must allow it. As in flexbox layout, each round
/// fixes the shares on the side with the greater violation, and divides the rest again.
fn share_out(weights: &[i128], total: Share, bounds: &[QuotaRange]) -> Vec<Share> {
    let mut settled: Vec<Option<i128>> = vec![None; weights.len()];
    loop {
        let spent: i128 = settled.iter().flatten().sum();
        let left = total.num - spent * total.den;
        let free = settled.iter().zip(weights).filter(|(s, _)| s.is_none());
        let unit = total.den * free.map(|(_, w)| w).sum::<i128>();
        let beyond: Vec<i128> = (weights.iter().zip(bounds).zip(&settled))
            .map(|((w, b), s)| match s {
                Some(_) => 0,
                None => (w * left).clamp(b.low * unit, b.high * unit) - w * left,
            })
            .collect();
        if beyond.iter().all(|b| *b == 0) {
            let share = |(s, w): (&Option<i128>, &i128)| match *s {
                Some(num) => Share { num, den: 1 },
                // Without any weight there is nothing to share out.
                None => Share {
                    num: w * left,
                    den: unit.max(1),
                },
            };
            return settled.iter().zip(weights).map(share).collect();
        }
        let balance: i128 = beyond.iter().sum();
        for ((slot, b), over) in settled.iter_mut().zip(bounds).zip(beyond) {
            if over > 0 && balance >= 0 {
                *slot = Some(b.low);
            } else if over < 0 && balance <= 0 {
                *slot = Some(b.high);
            }
        }
    }
}

/// Rounds each share down or up so that the sum is exact and every zone keeps its bounds.
fn round(
    shares: &[Share],
    n: usize,
    zone_of: &[usize],
    zones: &[QuotaRange],
    have: &[usize],
) -> Vec<usize> {
    let mut out: Vec<i128> = shares.iter().map(|s| s.num / s.den).collect();
    let mut left = rows(n) - out.iter().sum::<i128>();
    let mut in_zone: Vec<i128> = vec![0; zones.len()];
    for (whole, &zone) in out.iter().zip(zone_of) {
        in_zone[zone] += whole;
    }
    let mut order: Vec<(bool, bool, usize)> = (0..shares.len())
        .filter(|&i| shares[i].num % shares[i].den != 0)
        .map(|i| (out[i] > 0, wide(have[i]) <= out[i], i))
        .collect();
    order.sort_unstable();
    for limit in [|b: &QuotaRange| b.low, |b: &QuotaRange| b.high] {
        order.retain(|&(_, _, i)| {
            let zone = zone_of[i];
            let gets_one = left > 0 && in_zone[zone] < limit(&zones[zone]);
            if gets_one {
                in_zone[zone] += 1;
                out[i] += 1;
                left -= 1;
            }
            !gets_one
        });
    }
    out.into_iter()
        .map(|quota| usize::try_from(quota).unwrap_or(0))
        .collect()
}
