package problem

import "time"

// MirrorSourcesStopped is a problem of a topic that mirrors feed. It stands for problems of nodes that nobody may be able to ask.
var MirrorSourcesStopped = &Kind{
	Code:  "mirror_sources_stopped",
	After: time.Minute,
	Title: "Some sources of topic {topic} have stopped copying",
	Advice: "`stele mirror list -topic {topic}` shows each source's reason and detail. " +
		"For `diverged`, the source's disk is an older copy, such as an image that had once been started, or a clone runs under its name. " +
		"Give a clone its own name, which is enough. Otherwise run `stele mirror forget -topic {topic} -source SOURCE`. " +
		"All partitions of the running source are then copied again from their start, so the records that had arrived repeat. " +
		"For `lost_keys` and `missed_delete`, forget the source, with `-id` if its detail names an id. That leaves the extra keys in place. " +
		"If no other source has fed this topic, you can remove those too by deleting the topic and creating it again. " +
		"For any other reason, fix the cause in the detail, and the source continues by itself. " +
		"A source that has been silent for two hours no longer counts.",
}
