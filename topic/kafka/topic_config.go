package kafka

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// A topic's Kafka configurations are stored as they were sent, in TopicConfig.Properties.
// Those with a native counterpart also set that. If the native setting is changed afterwards,
// it wins: a stored value is reported only while it still translates to the native one.

const (
	cleanupPolicy    = "cleanup.policy"
	compressionType  = "compression.type"
	tombstoneMillis  = "delete.retention.ms"
	maxLagMillis     = "max.compaction.lag.ms"
	maxMessageBytes  = "max.message.bytes"
	timestampAfter   = "message.timestamp.after.max.ms"
	timestampBefore  = "message.timestamp.before.max.ms"
	timestampDiffers = "message.timestamp.difference.max.ms"
	timestampType    = "message.timestamp.type"
	minLagMillis     = "min.compaction.lag.ms"
	minInSync        = "min.insync.replicas"
	retentionBytes   = "retention.bytes"
	retentionMillis  = "retention.ms"
	segmentBytes     = "segment.bytes"
	segmentMillis    = "segment.ms"

	logAppendTime = "LogAppendTime"

	// forever is the longest age, and stands for none in a topic that is compacted and
	// deleted from.
	forever = metastore.MaxRetentionAge
	// minBatchBytes is the lowest TopicConfig.MaxBatchBytes.
	minBatchBytes = 1 << 10
	// maxValueBytes bounds a value in a request, because editing a list takes quadratic time.
	maxValueBytes = 4 << 10
)

// A setting describes a Kafka topic configuration.
type setting struct {
	kind     kmsg.ConfigType
	fallback string   // the default
	lo, hi   int64    // of a number
	choices  []string // of a string or the elements of a list; nil allows any
}

func intSetting(fallback, lo, hi int64) setting {
	return setting{kind: kmsg.ConfigTypeInt, fallback: itoa(fallback), lo: lo, hi: hi}
}

func longSetting(fallback, lo int64) setting {
	return setting{kind: kmsg.ConfigTypeLong, fallback: itoa(fallback), lo: lo, hi: math.MaxInt64}
}

// choice returns a setting whose default is the first choice.
func choice(kind kmsg.ConfigType, choices ...string) setting {
	return setting{kind: kind, fallback: choices[0], choices: choices}
}

var off = choice(kmsg.ConfigTypeBoolean, "false", "true")

var settings = map[string]setting{
	cleanupPolicy:    choice(kmsg.ConfigTypeList, "delete", "compact"),
	compressionType:  choice(kmsg.ConfigTypeString, "producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
	tombstoneMillis:  longSetting(86_400_000, 0),
	maxLagMillis:     longSetting(math.MaxInt64, 1),
	maxMessageBytes:  intSetting(topic.MaxRecordSize, 0, topic.MaxRecordSize),
	timestampAfter:   longSetting(math.MaxInt64, 0),
	timestampBefore:  longSetting(math.MaxInt64, 0),
	timestampDiffers: longSetting(math.MaxInt64, 0),
	timestampType:    choice(kmsg.ConfigTypeString, "CreateTime", logAppendTime),
	minLagMillis:     longSetting(0, 0),
	minInSync:        intSetting(1, 1, math.MaxInt32),
	retentionBytes:   longSetting(-1, math.MinInt64),
	retentionMillis:  longSetting(-1, -1),
	segmentBytes:     intSetting(1<<30, 14, math.MaxInt32),
	segmentMillis:    longSetting(604_800_000, 1),

	"remote.storage.enable": choice(kmsg.ConfigTypeBoolean, "false"),

	// The rest tune mechanisms of Kafka that have no counterpart. They have no effect.
	"compression.gzip.level":                  intSetting(-1, -1, 9),
	"compression.lz4.level":                   intSetting(9, 1, 17),
	"compression.zstd.level":                  intSetting(3, -131072, 22),
	"errors.deadletterqueue.group.enable":     off,
	"file.delete.delay.ms":                    longSetting(60_000, 0),
	"flush.messages":                          longSetting(math.MaxInt64, 1),
	"flush.ms":                                longSetting(math.MaxInt64, 0),
	"follower.replication.throttled.replicas": {kind: kmsg.ConfigTypeList},
	"index.interval.bytes":                    intSetting(4096, 0, math.MaxInt32),
	"leader.replication.throttled.replicas":   {kind: kmsg.ConfigTypeList},
	"local.retention.bytes":                   longSetting(-2, -2),
	"local.retention.ms":                      longSetting(-2, -2),
	"max.decompressed.message.bytes":          intSetting(math.MaxInt32-8, 1, math.MaxInt32),
	"message.downconversion.enable":           choice(kmsg.ConfigTypeBoolean, "true", "false"),
	"message.format.version":                  {kind: kmsg.ConfigTypeString, fallback: "3.0-IV1"},
	"min.cleanable.dirty.ratio":               {kind: kmsg.ConfigTypeDouble, fallback: "0.5", hi: 1},
	"preallocate":                             off,
	"remote.copy.lag.bytes":                   longSetting(-1, -1),
	"remote.copy.lag.ms":                      longSetting(0, -1),
	"remote.log.copy.disable":                 off,
	"remote.log.delete.on.disable":            off,
	"segment.index.bytes":                     intSetting(10<<20, 4, math.MaxInt32),
	"segment.jitter.ms":                       longSetting(0, 0),
	"unclean.leader.election.enable":          off,
}

var settingNames = slices.Sorted(maps.Keys(settings))

func itoa(n int64) string { return strconv.FormatInt(n, 10) }

// elements splits a list, without repetitions.
func elements(list string) []string {
	return distinct(strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' }))
}

// normalize validates a value and returns the form in which it is stored.
func normalize(name, value string) (string, error) {
	s, known := settings[name]
	if !known {
		return "", refuse(errInvalidConfig, "unknown topic configuration %.80q", name)
	}

	v := strings.TrimSpace(value)
	ok := false
	want := itoa(s.lo) + " to " + itoa(s.hi)
	switch s.kind {
	case kmsg.ConfigTypeInt, kmsg.ConfigTypeLong:
		n, err := strconv.ParseInt(v, 10, 64)
		v = itoa(n)
		ok = err == nil && n >= s.lo && n <= s.hi
	case kmsg.ConfigTypeDouble:
		x, err := strconv.ParseFloat(v, 64)
		ok = err == nil && x >= float64(s.lo) && x <= float64(s.hi)
	default:
		if s.kind == kmsg.ConfigTypeBoolean {
			v = strings.ToLower(v)
		}
		parts := []string{v}
		if s.kind == kmsg.ConfigTypeList {
			parts = elements(v)
		}
		v = strings.Join(parts, ",")
		want = cmp.Or(strings.Join(s.choices, " or "), "one line")
		ok = !slices.ContainsFunc(parts, func(p string) bool {
			return strings.Contains(p, "\n") || (s.choices != nil && !slices.Contains(s.choices, p))
		})
	}

	if !ok {
		return "", refuse(errInvalidConfig, "%s is %.80q: want %s", name, value, want)
	}
	return v, nil
}

// overrides holds the configurations that have been set on a topic, by name.
type overrides map[string]string

// storedOverrides parses cfg.Properties. It is nil if there are none.
func storedOverrides(cfg metastore.TopicConfig) (o overrides) {
	for line := range strings.Lines(cfg.Properties) {
		name, value, _ := strings.Cut(line, "=")
		if _, known := settings[name]; !known {
			continue
		}
		if value, err := normalize(name, value); err == nil {
			if o == nil {
				o = overrides{}
			}
			o[name] = value
		}
	}
	return o
}

// overridesOf returns the configurations in effect.
func overridesOf(cfg metastore.TopicConfig) overrides {
	o := overrides{}
	maps.Copy(o, storedOverrides(cfg))
	// Later ones depend on earlier ones.
	for _, name := range []string{cleanupPolicy, retentionBytes, retentionMillis, tombstoneMillis, minLagMillis, maxLagMillis} {
		if v := nativeValue(name, cfg); v != nativeValue(name, o.withCleanup(cfg)) {
			o.adopt(name, v)
		}
	}
	if limit := itoa(o.batchLimit(cfg)); limit != o.value(maxMessageBytes) {
		o.adopt(maxMessageBytes, limit)
	}
	return o
}

// adopt sets a configuration that was changed natively.
func (o overrides) adopt(name, value string) {
	o[name] = value
	if value == settings[name].fallback {
		delete(o, name)
	}
}

// nativeValue returns the counterpart of a configuration of cleanup.
func nativeValue(name string, c metastore.TopicConfig) string {
	switch name {
	case retentionBytes:
		return itoa(cmp.Or(c.Retention.Bytes, -1))
	case retentionMillis:
		return itoa(cmp.Or(c.Retention.Age.Milliseconds(), -1))
	case tombstoneMillis:
		return itoa(c.TombstoneAge.Milliseconds())
	case minLagMillis:
		return itoa(c.MinCompactionLag.Milliseconds())
	case maxLagMillis:
		return itoa(cmp.Or(c.MaxCompactionLag.Milliseconds(), math.MaxInt64))
	}

	switch {
	case !c.Compact:
		return "delete"
	case c.Retention.IsZero():
		return "compact"
	}
	return "compact,delete"
}

func (o overrides) value(name string) string {
	if v, ok := o[name]; ok {
		return v
	}
	return settings[name].fallback
}

func (o overrides) number(name string) int64 {
	n, _ := strconv.ParseInt(o.value(name), 10, 64) // it has been normalized
	return n
}

// age returns a configuration in milliseconds, at most forever.
func (o overrides) age(name string) time.Duration {
	return time.Duration(min(o.number(name), forever.Milliseconds())) * time.Millisecond
}

func (o overrides) source(name string) kmsg.ConfigSource {
	if _, ok := o[name]; ok {
		return kmsg.ConfigSourceDynamicTopicConfig
	}
	return kmsg.ConfigSourceDefaultConfig
}

// batchLimit returns the size limit of a batch as a client sends it, in bytes. Unless a client
// has set one, it is that of the largest native batch.
func (o overrides) batchLimit(cfg metastore.TopicConfig) int64 {
	if _, ok := o[maxMessageBytes]; ok && max(o.number(maxMessageBytes), minBatchBytes) == int64(cfg.MaxBatchBytes) {
		return o.number(maxMessageBytes)
	}
	return int64(max(cfg.MaxBatchBytes, cmp.Or(cfg.MaxRecordBytes, topic.MaxRecordSize)))
}

// rollTime returns how soon Kafka would close a segment, and could compact it, if the topic asks
// for that to be early. Otherwise it returns forever.
func (o overrides) rollTime() time.Duration {
	const small, soon = 4 << 20, time.Second // larger segments fill no sooner than a pass is due
	switch {
	case o.number(segmentBytes) < small:
		return min(soon, o.age(segmentMillis))
	case o.age(segmentMillis) < o.age(tombstoneMillis) && o[segmentMillis] != "":
		return o.age(segmentMillis)
	}
	return forever
}

// withCleanup returns c with the retention and compaction that o asks for. As in Kafka, the
// policy decides which of the other configurations have an effect.
func (o overrides) withCleanup(c metastore.TopicConfig) metastore.TopicConfig {
	policy := elements(o.value(cleanupPolicy))
	c.Retention = metastore.Retention{}
	c.TombstoneAge = 0
	c.MinCompactionLag = 0
	c.MaxCompactionLag = 0

	if c.Compact = slices.Contains(policy, "compact"); c.Compact {
		c.TombstoneAge = max(o.age(tombstoneMillis), metastore.MinRetentionAge)
		c.MinCompactionLag = o.age(minLagMillis)
		if lag := min(o.age(maxLagMillis), c.MinCompactionLag+o.rollTime()); lag < forever {
			c.MaxCompactionLag = lag
		}
	}

	if slices.Contains(policy, "delete") {
		if n := o.number(retentionBytes); n >= 0 && n <= metastore.MaxRetentionBytes {
			c.Retention.Bytes = max(n, 1)
		}
		if ms := o.number(retentionMillis); ms >= 0 && ms <= forever.Milliseconds() {
			c.Retention.Age = max(o.age(retentionMillis), metastore.MinRetentionAge)
		}
		if c.Compact && c.Retention.IsZero() {
			c.Retention.Age = forever // permits DeleteRecords
		}
	}
	return c
}

// configure returns cfg with the configurations that edit leaves. replicas is the topic's
// replication factor.
func configure(cfg metastore.TopicConfig, replicas int, edit func(overrides) error) (metastore.TopicConfig, error) {
	before := overridesOf(cfg)
	o := maps.Clone(before)
	if err := edit(o); err != nil {
		return cfg, err
	}

	switch n := int(o.number(minInSync)); {
	case o[minInSync] != before[minInSync] && n > quorum(replicas) && n <= replicas:
		return cfg, refuse(errInvalidConfig, "%s is %d, but a write is acknowledged once %d of %d replicas have it",
			minInSync, n, quorum(replicas), replicas)
	case o.number(minLagMillis) > o.number(maxLagMillis):
		return cfg, refuse(errInvalidConfig, "%s exceeds %s", minLagMillis, maxLagMillis)
	}

	cfg = o.withCleanup(cfg)
	if limit, set := o[maxMessageBytes]; limit != before[maxMessageBytes] {
		cfg.MaxBatchBytes = 0
		if set {
			cfg.MaxBatchBytes = uint32(max(o.number(maxMessageBytes), minBatchBytes))
		}
		if set && cfg.MaxRecordBytes != 0 && cfg.MaxRecordBytes < cfg.MaxBatchBytes {
			cfg.MaxRecordBytes = cfg.MaxBatchBytes
		}
	}

	cfg.Properties = o.properties(cfg.Properties)
	return cfg, nil
}

// properties encodes o, after the lines of old that are not Kafka's.
func (o overrides) properties(old string) string {
	var b strings.Builder
	for line := range strings.Lines(old) {
		if name, _, _ := strings.Cut(line, "="); settings[name].kind == 0 {
			b.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(o)) {
		b.WriteString(name + "=" + o[name] + "\n")
	}
	return b.String()
}

// change applies one entry of a request. Setting nil deletes.
func (o overrides) change(op kmsg.IncrementalAlterConfigOp, name string, value *string) error {
	s, known := settings[name]
	switch {
	case known && (op == kmsg.IncrementalAlterConfigOpDelete || (op == kmsg.IncrementalAlterConfigOpSet && value == nil)):
		delete(o, name)
		return nil
	case op < kmsg.IncrementalAlterConfigOpSet || op > kmsg.IncrementalAlterConfigOpSubtract:
		return refuse(errInvalidRequest, "unknown operation %d on %.80q", op, name)
	case value == nil:
		value = new("")
	case len(*value) > maxValueBytes:
		return refuse(errInvalidConfig, "%.80q has %d bytes, the limit is %d", name, len(*value), maxValueBytes)
	}

	if known && op != kmsg.IncrementalAlterConfigOpSet {
		if s.kind != kmsg.ConfigTypeList {
			return refuse(errInvalidConfig, "%s is not a list, and can only be set or deleted", name)
		}
		list := elements(o.value(name))
		given := elements(*value)
		list = append(list, given...)
		if op == kmsg.IncrementalAlterConfigOpSubtract {
			list = slices.DeleteFunc(list, func(e string) bool { return slices.Contains(given, e) })
		}
		value = new(strings.Join(list, ","))
	}

	v, err := normalize(name, *value)
	if err == nil {
		o[name] = v
	}
	return err
}

// quorum returns how many replicas have a write when it is acknowledged.
func quorum(replicas int) int { return replicas/2 + 1 }

// A presentation is how a client gets a topic's records.
type presentation struct {
	appendTimes   bool // in place of the timestamps
	codec         int  // for the batches that are stored compressed
	skipsRedriven bool // as the topic's native groups do
	padsGaps      bool // the client may take a commit marker for a record; see batchWriter.pad
}

// presentationOf chooses gzip, which every client reads at every version of Fetch, unless the client
// is known to read Snappy, which takes half the CPU. A topic that names a codec asks for the smaller
// result. Version 10 admits zstd, but kafkajs and kafka-python use it without having that codec.
func presentationOf(t *metastore.Topic, readsSnappy bool) presentation {
	o := storedOverrides(t.Config)
	as := presentation{
		appendTimes:   o.value(timestampType) == logAppendTime,
		codec:         codecGzip,
		skipsRedriven: deadletter.SkipsRedriven(t),
	}

	switch codec := o.value(compressionType); {
	case codec == "uncompressed":
		as.codec = codecNone
	case codec == "producer" && readsSnappy:
		as.codec = codecSnappy
	}
	return as
}
