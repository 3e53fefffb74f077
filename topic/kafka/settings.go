package kafka

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// A setting is a Kafka topic configuration that has a native counterpart.
type setting struct {
	name    string
	mutable bool
	allowed string
	// get returns the value; for the zero TopicConfig, the default.
	get func(metastore.TopicConfig) string
	// set reports whether the value is allowed. If nil, only the default is.
	set func(*metastore.TopicConfig, string) bool
}

const (
	maxAge              = 100 * 365 * 24 * time.Hour
	defaultTombstoneAge = 24 * time.Hour
)

var settings = []setting{{
	name: "cleanup.policy", allowed: "delete or compact",
	get: func(c metastore.TopicConfig) string {
		if c.Compact {
			return "compact"
		}
		return "delete"
	},
	set: func(c *metastore.TopicConfig, v string) bool {
		c.Compact = v == "compact"
		return c.Compact || v == "delete"
	},
}, {
	name: "compression.type", allowed: "producer",
	get: func(metastore.TopicConfig) string { return "producer" },
}, {
	name: "delete.retention.ms", allowed: "1 s to 100 years, in ms",
	get: func(c metastore.TopicConfig) string { return formatAge(cmp.Or(c.TombstoneAge, defaultTombstoneAge)) },
	set: func(c *metastore.TopicConfig, v string) (ok bool) {
		c.TombstoneAge, ok = parseAge(v)
		return ok && c.TombstoneAge > 0
	},
}, {
	name: "max.message.bytes", allowed: "1024 to 16777216",
	get: func(c metastore.TopicConfig) string {
		return formatLimit(int64(cmp.Or(c.MaxBatchBytes, topic.TargetBatchSize)))
	},
	set: func(c *metastore.TopicConfig, v string) bool {
		n, ok := parseLimit(v, 1<<10, topic.MaxRecordSize)
		c.MaxBatchBytes, c.MaxRecordBytes = uint32(n), uint32(n)
		return ok && n > 0
	},
}, {
	name: "message.timestamp.type", allowed: "CreateTime",
	get: func(metastore.TopicConfig) string { return "CreateTime" },
}, {
	name: "retention.bytes", mutable: true, allowed: "-1, or 1 to 2^60",
	get: func(c metastore.TopicConfig) string { return formatLimit(c.Retention.Bytes) },
	set: func(c *metastore.TopicConfig, v string) (ok bool) {
		c.Retention.Bytes, ok = parseLimit(v, 1, 1<<60)
		return ok
	},
}, {
	name: "retention.ms", mutable: true, allowed: "-1, or 1 s to 100 years, in ms",
	get: func(c metastore.TopicConfig) string { return formatAge(c.Retention.Age) },
	set: func(c *metastore.TopicConfig, v string) (ok bool) {
		c.Retention.Age, ok = parseAge(v)
		return ok
	},
}}

// parseLimit parses a number from lo to hi. Kafka's -1 for no limit becomes 0.
func parseLimit(v string, lo, hi int64) (int64, bool) {
	n, err := strconv.ParseInt(v, 10, 64)
	return max(n, 0), err == nil && (n == -1 || n >= lo && n <= hi)
}

func formatLimit(n int64) string { return strconv.FormatInt(cmp.Or(n, -1), 10) }

func parseAge(v string) (time.Duration, bool) {
	ms, ok := parseLimit(v, time.Second.Milliseconds(), maxAge.Milliseconds())
	return time.Duration(ms) * time.Millisecond, ok
}

func formatAge(d time.Duration) string { return formatLimit(d.Milliseconds()) }

func (s setting) source(c metastore.TopicConfig) kmsg.ConfigSource {
	if s.get(c) == s.get(metastore.TopicConfig{}) {
		return kmsg.ConfigSourceDefaultConfig
	}
	return kmsg.ConfigSourceDynamicTopicConfig
}

// configure changes one setting of cfg. A nil value selects the default.
func configure(cfg *metastore.TopicConfig, name string, value *string, creating bool) error {
	i := slices.IndexFunc(settings, func(s setting) bool { return s.name == name })
	if i < 0 {
		return refuse(errInvalidConfig, "topic configuration %.80q is not supported", name)
	}
	s := settings[i]
	v := s.get(metastore.TopicConfig{})
	if value != nil {
		v = strings.TrimSpace(*value)
	}
	switch {
	case v == s.get(*cfg):
	case s.set != nil && !creating && !s.mutable:
		return refuse(errInvalidConfig, "%s cannot be changed after creation", name)
	case s.set == nil || !s.set(cfg, v):
		return refuse(errInvalidConfig, "%s is %.80q: want %s", name, v, s.allowed)
	}
	return nil
}

// reconcile checks the settings that depend on each other.
func reconcile(cfg *metastore.TopicConfig) error {
	if !cfg.Compact {
		cfg.TombstoneAge = 0 // without effect, as in Kafka
	} else if !cfg.Retention.IsZero() {
		return refuse(errInvalidConfig, "a compacted topic cannot have retention.ms or retention.bytes")
	}
	return nil
}

var errNotTopic = refuse(errInvalidRequest, "only topics have configurations")

func (c *call) describeConfigs(ctx context.Context, req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	_ = c.catchUp(ctx)
	for _, in := range req.Resources {
		out := kmsg.DescribeConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		var t *metastore.Topic
		var err error
		switch in.ResourceType {
		case kmsg.ConfigResourceTypeTopic:
			t, err = c.topic(ctx, Describe, in.ResourceName)
		case kmsg.ConfigResourceTypeBroker: // tools ask for it when they connect; it is empty
		default:
			err = errNotTopic
		}
		out.ErrorCode, out.ErrorMessage = adminResult(err)
		for _, s := range settings {
			if t != nil && (len(in.ConfigNames) == 0 || slices.Contains(in.ConfigNames, s.name)) {
				source := s.source(t.Config)
				out.Configs = append(out.Configs, kmsg.DescribeConfigsResponseResourceConfig{
					Name: s.name, Value: new(s.get(t.Config)), ReadOnly: !s.mutable, Source: source, IsDefault: source == kmsg.ConfigSourceDefaultConfig,
				})
			}
		}
		resp.Resources = append(resp.Resources, out)
	}
}

// alter applies change to a topic's configuration, and stores its retention.
func (c *call) alter(ctx context.Context, kind kmsg.ConfigResourceType, name string, validateOnly bool, change func(*metastore.TopicConfig) error) error {
	if kind != kmsg.ConfigResourceTypeTopic {
		return errNotTopic
	}
	c.caughtUp = nil // an earlier resource of the request may be the same topic
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	t, err := c.topic(ctx, Alter, name)
	if err != nil {
		return err
	}
	cfg := t.Config
	if err := cmp.Or(change(&cfg), reconcile(&cfg)); err != nil || validateOnly || cfg.Retention == t.Config.Retention {
		return err
	}
	_, err = c.node.SetRetention(ctx, name, cfg.Retention)
	return err
}

func (c *call) alterConfigs(ctx context.Context, req *kmsg.AlterConfigsRequest, resp *kmsg.AlterConfigsResponse) {
	for _, in := range req.Resources {
		out := kmsg.AlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminResult(c.alter(ctx, in.ResourceType, in.ResourceName, req.ValidateOnly, func(cfg *metastore.TopicConfig) (err error) {
			cfg.Retention = metastore.Retention{} // what the request omits returns to its default
			for _, entry := range in.Configs {
				err = cmp.Or(err, configure(cfg, entry.Name, entry.Value, false))
			}
			return err
		}))
		resp.Resources = append(resp.Resources, out)
	}
}

func (c *call) incrementalAlterConfigs(ctx context.Context, req *kmsg.IncrementalAlterConfigsRequest, resp *kmsg.IncrementalAlterConfigsResponse) {
	for _, in := range req.Resources {
		out := kmsg.IncrementalAlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminResult(c.alter(ctx, in.ResourceType, in.ResourceName, req.ValidateOnly, func(cfg *metastore.TopicConfig) (err error) {
			for _, entry := range in.Configs {
				switch entry.Op {
				case kmsg.IncrementalAlterConfigOpSet:
					err = cmp.Or(err, configure(cfg, entry.Name, entry.Value, false))
				case kmsg.IncrementalAlterConfigOpDelete:
					err = cmp.Or(err, configure(cfg, entry.Name, nil, false))
				default:
					return refuse(errInvalidConfig, "%.80q can only be set or deleted", entry.Name)
				}
			}
			return err
		}))
		resp.Resources = append(resp.Resources, out)
	}
}
