//! Prints plans and transfers as text.

use std::collections::BTreeSet;
use std::io::{self, Write};

use serde::Deserialize;
use serde_json::Value;

use crate::terminal::{Streams, cell, flag, joined, list, number, table, with_head};
use crate::text::{bytes, counted, printable, ranges};
use crate::verdict::BlockedMove;

const SHARD_MOVES: &str = "these figures leave out the shard: a member that becomes a voter copies all of it; see quorate shards";

/// The most reasons for waiting in one progress line.
const REASONS: usize = 3;

fn partitions_are(count: u64) -> String {
    let verb = if count == 1 { "is" } else { "are" };
    format!("{} {verb}", counted(count, "partition"))
}

/// Prints the staged changes and their effects.
pub(super) fn plan(plan: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let (epoch, staged) = (number(plan, "epoch"), list(plan, "staged"));
    let out = &mut *streams.data;
    let moving_now = number(plan, "moving_now");
    if moving_now > 0 {
        writeln!(out, "{} still moving", partitions_are(moving_now))?;
    }
    if staged.is_empty() {
        return writeln!(out, "epoch {epoch}: nothing is staged");
    }
    writeln!(out, "epoch {epoch}, staged:")?;
    for change in staged {
        writeln!(out, "  {}", cell(Some(change)))?;
    }
    if let Some(error) = plan.get("error") {
        return writeln!(out, "the plan cannot be committed: {}", cell(Some(error)));
    }
    let nodes = list(plan, "nodes");
    let rows = nodes.iter().map(|node| {
        let fields = ["node", "before", "after", "gains", "keys"];
        let cells = fields.iter().map(|field| cell(node.get(field)));
        cells.chain([bytes(number(node, "bytes"))]).collect()
    });
    let head = ["NODE", "PARTITIONS", "AFTER", "GAINS", "KEYS", "BYTES"];
    table(out, &with_head(&head, rows))?;
    let total = bytes(nodes.iter().map(|node| number(node, "bytes")).sum());
    let (moving, seconds) = (number(plan, "moving"), number(plan, "seconds").max(1));
    let cost = if list(plan, "blocked").is_empty() && list(plan, "waits_for").is_empty() {
        format!("about {total} in about {seconds} s")
    } else {
        format!("about {total}; the change cannot end while members are unreachable")
    };
    match moving {
        0 => writeln!(out, "no partitions move"),
        1 => writeln!(out, "1 partition moves, {cost}"),
        _ => writeln!(out, "{moving} partitions move, {cost}"),
    }?;
    if flag(plan, "has_shard") {
        writeln!(out, "{SHARD_MOVES}")?;
    }
    partition_warnings(plan, out)?;
    let unreachable = "unreachable, but assigned partitions because too few other members remain; \
        the change waits for: ";
    let silent = "unreachable, and not included in the figures: ";
    node_list(plan, "silent", silent, out)?;
    let mut spared = list(plan, "spared").to_vec();
    spared.retain(|node| !list(plan, "waits_for").contains(node));
    if !spared.is_empty() {
        writeln!(
            out,
            "unreachable, and assigned no partitions: {}",
            joined(&spared, ", ")
        )?;
    }
    node_list(plan, "waits_for", unreachable, out)?;
    if let Some(advice) = blocked(plan) {
        writeln!(out, "after the commit, {advice}")?;
    }
    // Standard error is unbuffered, and must not overtake this output.
    out.flush()?;
    // The list is printed even if it is empty, so that the commit matches the plan shown.
    let without = match list(plan, "spared") {
        [] => "none".to_owned(),
        spared => joined(spared, ","),
    };
    if !flag(plan, "dry_run") {
        writeln!(
            streams.stderr,
            "to apply this plan: quorate cluster commit --epoch {epoch} --without {without}"
        )?;
    }
    Ok(())
}

/// A message that lists the blocked partitions of a plan or a move, and says how to unblock them.
pub(super) fn blocked(shown: &Value) -> Option<String> {
    Some(printable(&BlockedMove::deserialize(shown).ok()?.advice()?))
}

/// Prints the text and the nodes in a field, if there are any.
fn node_list(shown: &Value, field: &str, text: &str, out: &mut dyn Write) -> io::Result<()> {
    match list(shown, field) {
        [] => Ok(()),
        nodes => writeln!(out, "{text}{}", joined(nodes, ", ")),
    }
}

/// Lists all partitions that the plan puts at risk.
pub(super) fn partition_warnings(plan: &Value, out: &mut dyn Write) -> io::Result<()> {
    let (wanted, after) = (number(plan, "replicas"), number(plan, "replicas_after"));
    let short = if after < wanted {
        format!("left with {after} of {wanted} replicas until more members join")
    } else {
        "left with fewer replicas until they have moved".to_owned()
    };
    for (field, text) in [
        ("zones_violated", "in fewer zones than possible"),
        ("under_replicated", short.as_str()),
        (
            "below_read_quorum",
            "left with fewer replicas than the read quorum until they have moved",
        ),
        ("lost", "without any other replica: LOST"),
    ] {
        let partitions = list(plan, field);
        if !partitions.is_empty() {
            let count = counted(partitions.len(), "partition");
            let which = ranges(partitions.iter().filter_map(Value::as_u64));
            writeln!(out, "{count} {text}: {which}")?;
        }
    }
    Ok(())
}

/// Prints the result of a change, or of its dry run.
pub(super) fn made(made: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let (epoch, moving) = (number(made, "epoch"), number(made, "moving"));
    let out = &mut *streams.data;
    if made.get("changed") == Some(&Value::Bool(false)) {
        writeln!(out, "nothing to change; the ring stays at epoch {epoch}")?;
    } else if flag(made, "dry_run") {
        let next = epoch.saturating_add(1);
        return writeln!(
            out,
            "the change would create epoch {next} and move {}",
            counted(moving, "partition")
        );
    } else {
        writeln!(out, "the ring is now at epoch {epoch}")?;
    }
    if moving > 0 {
        writeln!(
            out,
            "{} moving; see quorate cluster transfers",
            partitions_are(moving)
        )?;
    }
    Ok(())
}

/// Prints the new transfer limits and the nodes that apply them.
pub(super) fn limited(limits: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let rate = limits.get("bytes_s").and_then(Value::as_u64);
    let rate = rate.map_or_else(|| "any number of".to_owned(), |rate| rate.to_string());
    let (at_once, nodes) = (
        counted(number(limits, "at_once"), "partition"),
        joined(list(limits, "limited"), ", "),
    );
    writeln!(
        streams.data,
        "at most {at_once} at a time and {rate} bytes per second on each of: {nodes}"
    )?;
    node_list(limits, "silent", "no answer from ", streams.data)
}

/// Prints the transfers in progress and the old copies that nodes keep.
pub(super) fn transfers(shown: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let out = &mut *streams.data;
    if number(shown, "moving") == 0 {
        writeln!(out, "epoch {}: nothing is moving", number(shown, "epoch"))?;
        for node in list(shown, "parting") {
            let node = cell(Some(node));
            writeln!(
                out,
                "{node} has left, and exits once it has delivered its hints"
            )?;
        }
    } else {
        let rows = list(shown, "transfers").iter().map(|t| {
            let fields = ["partition", "from", "to", "step"];
            let mut row = fields.map(|field| cell(t.get(field))).to_vec();
            row.push(format!("{}/{}", number(t, "done"), number(t, "total")));
            row.push(format!("{}/s", bytes(number(t, "rate_bytes_s"))));
            row.push(cell(t.get("waiting_for")));
            row
        });
        let head = [
            "PARTITION",
            "FROM",
            "TO",
            "STEP",
            "RECORDS",
            "RATE",
            "WAITING FOR",
        ];
        table(out, &with_head(&head, rows))?;
        node_list(shown, "silent", "no answer from ", out)?;
        if let Some(advice) = blocked(shown) {
            writeln!(out, "{advice}")?;
        }
    }
    for kept in list(shown, "kept") {
        let (node, left) = (cell(kept.get("node")), number(kept, "partitions"));
        let (keys, seconds) = (number(kept, "keys"), number(kept, "seconds_left"));
        let (left, keys) = (counted(left, "partition"), counted(keys, "key"));
        writeln!(
            out,
            "{node} keeps an old copy of {left} ({keys}) for another {seconds} s"
        )?;
    }
    Ok(())
}

/// Prints the last line of `--wait`.
pub(super) fn at_rest(shown: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let epoch = number(shown, "epoch");
    writeln!(
        streams.data,
        "done; no partitions are moving in epoch {epoch}"
    )?;
    let unsure =
        "these nodes have also left and may still be delivering hints; check on a member: ";
    node_list(shown, "parting", unsure, streams.data)
}

/// The progress of a move, in one line.
pub(super) fn progress(shown: &Value) -> String {
    let parting = list(shown, "parting");
    if number(shown, "moving") == 0 && !parting.is_empty() {
        let them = joined(parting, ", ");
        return format!("waiting for {them} to deliver hints and exit");
    }
    let all = list(shown, "transfers");
    let at = |step: &'static str| {
        let transfers = all.iter();
        transfers.filter(move |t| t.get("step").and_then(Value::as_str) == Some(step))
    };
    let (done, unknown) = (at("flipped").count(), at("unknown").count());
    let rate = bytes(at("pulling").map(|t| number(t, "rate_bytes_s")).sum());
    let reasons = all.iter().filter_map(|t| t.get("waiting_for")?.as_str());
    let reasons: BTreeSet<&str> = reasons.collect();
    let unknown = match unknown {
        0 => String::new(),
        some => format!(", {some} unknown"),
    };
    let waits = if !reasons.is_empty() {
        let some: Vec<&str> = reasons.into_iter().take(REASONS).collect();
        format!(", waiting for: {}", some.join("; "))
    } else if done < all.len() {
        String::new()
    } else {
        let silent = match list(shown, "silent") {
            [] => String::new(),
            them => format!(" (no answer from {})", joined(them, ", ")),
        };
        format!(", waiting for: the members to complete the change{silent}")
    };
    let all = all.len();
    format!("{done} of {all} transfers done{unknown}, {rate}/s{waits}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn told(show: impl FnOnce(&mut Streams<'_>) -> io::Result<()>) -> String {
        let (mut data, mut stderr) = (Vec::new(), Vec::new());
        let mut streams = Streams {
            data: &mut data,
            stderr: &mut stderr,
            is_terminal: true,
        };
        show(&mut streams).unwrap();
        data.extend(stderr);
        String::from_utf8(data).unwrap()
    }

    #[test]
    fn a_plan_tells_loads_and_losses_and_how_to_go_on() {
        let shown = json!({
            "epoch": 4, "staged": ["forget n2"], "moving": 3, "seconds": 0, "lost": [9],
            "below_read_quorum": [1, 2, 3, 7, 9, 10],
            "spared": ["n5", "n6"], "waits_for": ["n6"],
            "nodes": [{"node": "n1", "before": 5, "after": 8, "gains": 3, "keys": 12, "bytes": 2048}],
        });
        let text = told(|streams| plan(&shown, streams));
        for part in [
            "epoch 4, staged:\n  forget n2",
            "n1    5           8      3      12    2.0 KiB",
            "3 partitions move, about 2.0 KiB; the change cannot end",
            "6 partitions left with fewer replicas than the read quorum until they have moved: \
                1-3, 7, 9-10\n",
            "1 partition without any other replica: LOST: 9",
            "unreachable, and assigned no partitions: n5\n",
            "too few other members remain; the change waits for: n6",
            "quorate cluster commit --epoch 4 --without n5,n6",
        ] {
            assert!(text.contains(part), "no {part:?} in {text}");
        }
        let mut shown = json!({"epoch": 4, "staged": ["leave n2"], "moving": 3, "spared": []});
        let text = told(|streams| plan(&shown, streams));
        assert!(text.contains("about 0 B in about 1 s"), "{text}");
        assert!(
            text.ends_with("commit --epoch 4 --without none\n"),
            "{text}"
        );
        shown["dry_run"] = json!(true);
        let text = told(|streams| plan(&shown, streams));
        assert!(
            !text.contains("to apply this plan"),
            "it is not staged: {text}"
        );
        let nothing = told(|streams| plan(&json!({"epoch": 2, "staged": []}), streams));
        assert_eq!(nothing, "epoch 2: nothing is staged\n");
        let stuck = json!({"epoch": 2, "staged": ["leave n1"], "error": "no member would be left"});
        assert!(told(|s| plan(&stuck, s)).contains("cannot be committed: no member would be left"));
    }

    #[test]
    fn what_was_made_or_would_be_is_told_in_words() {
        let rows = [
            (
                json!({"epoch": 7, "changed": true, "moving": 0}),
                "the ring is now at epoch 7\n",
            ),
            (
                json!({"epoch": 7, "changed": true, "moving": 3}),
                "the ring is now at epoch 7\n3 partitions are moving; see quorate cluster \
                 transfers\n",
            ),
            (
                json!({"epoch": 7, "changed": false, "moving": 0}),
                "nothing to change; the ring stays at epoch 7\n",
            ),
            (
                json!({"epoch": 7, "changed": true, "moving": 3, "dry_run": true}),
                "the change would create epoch 8 and move 3 partitions\n",
            ),
            (
                json!({"epoch": 7, "changed": false, "moving": 0, "dry_run": true}),
                "nothing to change; the ring stays at epoch 7\n",
            ),
        ];
        for (answer, text) in rows {
            assert_eq!(told(|streams| made(&answer, streams)), text, "{answer}");
        }
        let answer = json!({"at_once": 2, "bytes_s": 9, "limited": ["n1", "n2"], "silent": ["n3"]});
        let text = "at most 2 partitions at a time and 9 bytes per second on each of: n1, n2\n\
            no answer from n3\n";
        assert_eq!(told(|streams| limited(&answer, streams)), text);
        let answer = json!({"at_once": 2, "bytes_s": null, "limited": ["n1"], "silent": []});
        let text =
            "at most 2 partitions at a time and any number of bytes per second on each of: n1\n";
        assert_eq!(told(|streams| limited(&answer, streams)), text);
    }

    #[test]
    fn transfers_tell_what_they_wait_for() {
        let shown = json!({"epoch": 5, "moving": 1, "silent": ["n4"], "transfers": [{
            "partition": 7, "from": "n1", "to": "n5", "step": "pulling", "done": 3, "total": 9,
            "rate_bytes_s": 2048, "waiting_for": "n4 to answer",
        }]});
        let text = told(|streams| transfers(&shown, streams));
        assert!(
            text.contains("n1    n5  pulling  3/9      2.0 KiB/s  n4 to answer"),
            "{text}"
        );
        let line = "0 of 1 transfers done, 2.0 KiB/s, waiting for: n4 to answer";
        assert_eq!(progress(&shown), line);
        let dead = json!({"partition": 8, "step": "unknown", "waiting_for": "n5 to answer"});
        let done = json!({"partition": 7, "step": "flipped"});
        let line = "1 of 2 transfers done, 1 unknown, 0 B/s, waiting for: n5 to answer";
        assert_eq!(progress(&json!({"transfers": [done, dead]})), line);
        let line = "1 of 1 transfers done, 0 B/s, waiting for: the members to complete the change";
        assert_eq!(progress(&json!({"transfers": [done]})), line);
        let away = json!({"transfers": [done], "silent": ["n2", "n3"]});
        let line = format!("{line} (no answer from n2, n3)");
        assert_eq!(progress(&away), line);
        let rest = told(|streams| transfers(&json!({"epoch": 6, "moving": 0}), streams));
        assert_eq!(rest, "epoch 6: nothing is moving\n");
        let parting = json!({"epoch": 6, "moving": 0, "parting": ["n2"]});
        let text = told(|streams| transfers(&parting, streams));
        assert!(text.contains("\nn2 has left, and exits once"), "{text}");
        assert!(progress(&parting).starts_with("waiting for n2 to deliver hints"));
        let kept = json!({"node": "n2", "partitions": 9, "keys": 120, "seconds_left": 60});
        let shown = json!({"epoch": 6, "moving": 0, "kept": [kept]});
        let text = told(|streams| transfers(&shown, streams));
        assert!(
            text.ends_with("\nn2 keeps an old copy of 9 partitions (120 keys) for another 60 s\n"),
            "{text}"
        );
    }
}
