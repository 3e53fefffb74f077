package problem

import "time"

// Problems with mirrors. Their subject is the source's topic, and the worker is the source's name.
var (
	MirrorStalled = &Kind{
		Code:      "mirror_stalled",
		After:     15 * time.Minute,
		OfClients: true,
		Title:     "The mirror of topic {topic} from {worker} makes no progress",
		Advice: "Check the link to the other cluster, and the problems of both clusters. The mirror then continues by itself. " +
			"Until it does, the source's retention must keep the records.",
	}
	MirrorRefused = &Kind{
		Code:      "mirror_refused",
		Critical:  true,
		After:     30 * time.Second,
		OfClients: true,
		Title:     "The mirror of topic {topic} from {worker} is refused",
		Advice: "Fix the cause in the detail, such as a missing topic, a wrong secret or a missing right. " +
			"The mirror then continues within a minute.",
	}
	MirrorRecordRefused = MirrorRefused.variant("If the destination does not take a record",
		"Change the destination so that it takes the record, for example by raising its limit on the size of records. "+
			"To give the record up instead, `stele trim` the source past the offset in the detail. "+
			"In a compacted source, write a new value for its key, and run `stele compact`.")
	MirrorDiverged = MirrorRefused.variant("If the destination has records that the source lacks",
		"The source's disk is an older copy, or a clone of it runs under the same name. The source must be copied anew, "+
			"so first restart it with a time in `Config.Start` if records must not repeat. Then give a clone its own name, "+
			"or run `stele mirror forget -source {worker} -topic TOPIC` on the destination.")
	MirrorMissedDelete = MirrorRefused.variant("If the source has removed tombstones that were not copied",
		"The destination may have keys that the source has deleted. Delete the destination's topic and create it again, "+
			"and the mirror fills it. If other sources feed that topic, run `stele mirror forget -source {worker} -topic TOPIC` instead, "+
			"which leaves those keys in place. Raise the source's `TombstoneAge` above the longest outage.")
)
