package release

// What fixtures have since release 0.13.0, with cluster version 11.
//
// The device's MirroredTopic was restored from a backup after half of it had been copied. A mirror
// continues at that point only if it can read what the topic was restored from.
//
// The cluster's RefusedTopic is compacted, and has refused a record without a key from the device's topic
// of that name. The mirror has reported that.
const RefusedTopic = "refused"

// Version11File is an empty file beside the data directories of such fixtures.
const Version11File = "version11"
