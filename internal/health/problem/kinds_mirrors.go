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
			"The mirror then continues within five minutes.",
	}
	MirrorRecordRefused = MirrorRefused.variant("If the destination does not take a record",
		"Change the destination so that it takes the record, for example by raising its limit on the size of records. "+
			"To give the record up instead, `stele trim` the source past the offset in the detail. "+
			"In a compacted source, write a new value for its key, and run `stele compact`.")
	MirrorDiverged = MirrorRefused.variant("If the destination has records that the source lacks",
		"The source's disk is an older copy or an image, or a clone of it runs under the same name. Give a clone its own name. "+
			"Otherwise run `stele mirror forget -source {worker} -topic TOPIC` on the destination. The source is then copied "+
			"from its start, which repeats the records that it has in common with the earlier disk.")
	MirrorLostKeys = MirrorRefused.variant("If a compacted source has lost records that were copied",
		"The destination may have keys and values that the source no longer has. Delete the destination's topic and create it again, "+
			"and the mirror fills it. If other sources feed that topic, run `stele mirror forget -source {worker} -topic TOPIC -id ID` "+
			"with the id in the detail instead. That copies all values again, but leaves the extra keys in place. "+
			"If several calls of `Pull` feed the topic under one name, give each its own `Name`.")
	MirrorInDoubt = MirrorRefused.variant("If the destination cannot confirm that it got the records of a restored source",
		"To lose nothing, run `stele mirror forget -source {worker} -topic TOPIC -id ID` on the destination, with the id in the detail. "+
			"The mirror then copies those records, even if they had arrived before. If the backup is of the disk that the mirror has copied from, "+
			"they had arrived. To avoid the repeats, you can then `stele trim` the source's partition to the offset in the detail instead. "+
			"That deletes the records there, so do it only if no other mirror, group or queue still needs them.")
	MirrorCircle = MirrorRefused.variant("If a pulled record came from the destination",
		"The mirrors form a circle. Pull into a topic that is not pushed, by setting `Config.To`.")
	MirrorMissedDelete = MirrorRefused.variant("If the source has removed tombstones that were not copied",
		"The destination may have keys that the source has deleted. Delete the destination's topic and create it again, "+
			"and the mirror fills it. If other sources feed that topic, run `stele mirror forget -source {worker} -topic TOPIC` instead, "+
			"which leaves those keys in place. Raise the source's `TombstoneAge` above the longest outage.")
)
