// Package clustertime keeps the cluster's time. Every duration that outlives a call is measured
// with it: TTLs, delays, retention ages, deduplication windows and grace periods. Leases are not;
// they trust no wall clock at all.
//
// # The rule
//
// A duration counts the time for which the cluster has run, by monotonic clocks, plus its downtime.
// Setting the clocks changes only the time of day. Downtime is how far the clocks at a start are past
// the last time that the cluster saved, and a restore is a start from the time of its backup. Clocks
// that are behind that time add nothing. Either they or the saved time were wrong, so until they pass
// it or are known to be synchronized, an outage in which they may have been set forward again counts
// without that difference, and not at all if the difference exceeds a week. They may have been in any
// outage of over a week that leaves them at most a day behind that time, or that begins before the
// cluster has followed them.
//
// # Two times
//
// The cluster has two times:
//
//	steady  advances with the monotonic clocks, and by the time that the whole cluster was down
//	wall    the time of day by a majority of the members; steady time plus a lag
//
// When the majority's clocks are set, the lag changes and steady time does not. While no majority
// agrees, both run on. In a cluster whose clocks were never set, both equal the local clock.
//
// Records are stamped with the wall time, because people search by it. The time line remembers
// its steps, so that [Reading.Cutoff] can tell a record's age from its stamp. Stores that keep
// deadlines on disk are stamped with the steady time instead; see [Steady].
//
// # Sharing
//
// The metadata leader compares the members' clocks, corrects the line, and saves it in the
// metadata every pollEvery. The other nodes copy it from the leader. A node that starts takes the
// line of any node that runs, and opens no replica before that. If none runs, the leader resumes
// from the checkpoint. A sole member saves it rarely while nothing depends on it; see rest.go.
//
// # Downtime
//
// Only the wall clocks can say how long the whole cluster was down. If a majority of at least two
// agrees, or the one clock is synchronized, that time counts at once. Otherwise more than MaxOffset
// of it is in doubt for Probation, and what a correction takes back meanwhile never counts. New
// deadlines are set as if it counted, since it nearly always will, but none is reached as if it
// did. [Timers] ends the new ones on time in either case. The wait lets a time daemon correct the
// clock after a boot, so for a single node and up to a year of downtime, it begins at the boot.
//
// A clock that is behind the checkpoint at a start has not been set, and the line runs on without it;
// see resume.go. restore.go carries the line through a backup.
//
// # Idle nodes
//
// A single node must save the time every ten seconds while it has any of these, and otherwise saves it once an hour
// and after writes:
//
//   - a key-value store, lease set, scheduler or state machine
//   - a topic that has had a queue, or that has Retention.Age, a deduplication window, a compaction lag or a
//     delayed child
//   - a deleted topic within its grace period, a running backup, an archive or EraseWithin
//   - a clock that has not been set since the start
//
// # Rare cases
//
//   - If most clocks are behind when the whole cluster starts, the downtime does not count. If a later restart
//     corrects the clocks, the downtime may count then, even for data that was written in between.
//   - If the cluster was created with unset clocks that showed 2026 or later, and they are corrected while it is
//     down, the correction counts as downtime.
//   - If no majority of the clocks agrees to within a minute, the cluster counts on from the last agreed time.
//   - A clock that starts in the past adds no downtime, and another node's clock is used. If all are
//     behind, the cluster counts on from the saved time, and accepts them after five minutes if most
//     agree. It never accepts clocks that are known to start at a fixed date. If such clocks are
//     corrected while the cluster is down, data can expire late.
//   - The time is saved every ten seconds. An idle single node on which nothing measures a duration saves
//     it once an hour, and when it stops. After a power loss, that hour counts as downtime. With a clock
//     that is behind, append times can then be an hour early until it is set, and tombstones stay longer.
//   - If a single node starts with its clock ahead, delayed jobs run early. A TTL or After that is set
//     before the correction ends late by the clock's error if the node restarts first, or has more than
//     100,000 such timers.
//   - After most clocks are set back, records, message IDs and delayed copies may count as appended at
//     that moment, because append times never decrease. FromTime may start too early. A change of less
//     than a minute lengthens their durations by the same amount.
//   - After most clocks are set forward by over a day, partitions forget their producers. These continue
//     with new identities, but a batch whose result was not yet known ends with the outcome Unknown.
//   - Restoring a backup that was taken soon after the clocks were set forward can make the records
//     that are already in the cluster expire late. From a pipe, it also forgets earlier message IDs.
//
// Run is the package's only lasting goroutine.
package clustertime
