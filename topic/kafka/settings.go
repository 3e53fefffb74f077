package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/internal/ext"
)

var errNotTopic = refuse(errInvalidRequest, "only topics have configurations")

func (c *call) describeConfigs(ctx context.Context, req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	_ = c.catchUp(ctx)
	for _, in := range req.Resources {
		out := kmsg.DescribeConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		var t *metastore.Topic
		var err error
		switch in.ResourceType {
		case kmsg.ConfigResourceTypeTopic:
			if t, err = c.topic(ctx, Describe, in.ResourceName); err == errOffsetsTopic {
				t, err = &metastore.Topic{Config: metastore.TopicConfig{Compact: true}}, nil
			}
		default:
			err = errNotTopic
		}
		out.ErrorCode, out.ErrorMessage = adminResult(err)
		if t != nil {
			out.Configs = describeTopic(t.Config, in.ConfigNames, req.IncludeSynonyms)
		}
		resp.Resources = append(resp.Resources, out)
	}
}

// describeTopic lists the named configurations, or all if there are no names.
func describeTopic(cfg metastore.TopicConfig, names []string, synonyms bool) (all []kmsg.DescribeConfigsResponseResourceConfig) {
	o := overridesOf(cfg)
	for _, name := range settingNames {
		if len(names) > 0 && !slices.Contains(names, name) {
			continue
		}
		s, source := settings[name], o.source(name)
		out := kmsg.DescribeConfigsResponseResourceConfig{Name: name, Value: new(o.value(name)), Source: source, IsDefault: source == kmsg.ConfigSourceDefaultConfig, ConfigType: s.kind}
		if synonyms && !out.IsDefault {
			out.ConfigSynonyms = append(out.ConfigSynonyms, kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{Name: name, Value: out.Value, Source: source})
		}
		if synonyms {
			out.ConfigSynonyms = append(out.ConfigSynonyms, kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{Name: name, Value: &s.fallback, Source: kmsg.ConfigSourceDefaultConfig})
		}
		all = append(all, out)
	}
	return all
}

// atVersion5 reports whether the cluster stores all configurations, rosters and commit metadata,
// and resumes producers.
func (s *server) atVersion5() bool { return s.env.Meta.ClusterVersion() >= ext.Version5 }

// alter applies the entries of a request to a topic. If replace is set, other configurations
// return to their defaults.
func (c *call) alter(ctx context.Context, in kmsg.IncrementalAlterConfigsRequestResource, replace, validateOnly bool) error {
	if in.ResourceType != kmsg.ConfigResourceTypeTopic {
		return errNotTopic
	}
	c.caughtUp = nil // an earlier resource of the request may be the same topic
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	t, err := c.topic(ctx, Alter, in.ResourceName)
	if err != nil {
		return err
	}
	complete := c.atVersion5()
	edit := func(o overrides) error {
		maps.DeleteFunc(o, func(name, _ string) bool {
			return replace && (complete || name == retentionMillis || name == retentionBytes)
		})
		seen := map[string]bool{}
		for _, entry := range in.Configs {
			if seen[entry.Name] {
				return refuse(errInvalidRequest, "configuration %.80q is repeated", entry.Name)
			}
			seen[entry.Name] = true
			if err := o.change(entry.Op, entry.Name, entry.Value); err != nil {
				return err
			}
		}
		return nil
	}
	cfg, err := configure(t.Config, int(t.Config.Replicas), complete, edit)
	unchanged := t.Config
	switch unchanged.Retention = cfg.Retention; {
	case err == nil && !complete && (cfg != unchanged || cfg.Compact && !cfg.Retention.IsZero()):
		return refuse(errInvalidConfig, "below cluster version 5, only the retention of a topic that is not compacted can change")
	case err != nil || validateOnly || cfg == t.Config:
		return err
	case !complete:
		_, err = c.node.SetRetention(ctx, t.Name, cfg.Retention)
		return err
	}
	_, failed := c.node.UpdateTopic(ctx, t.Name, func(current *metastore.TopicConfig) {
		if cfg, err = configure(*current, int(current.Replicas), complete, edit); err == nil {
			*current = cfg
		}
	})
	return cmp.Or(err, asConfigError(failed))
}

// asConfigError gives the refusal of a native setting the code that Kafka uses.
func asConfigError(err error) error {
	e, invalid := errors.AsType[*metastore.InvalidError](err)
	if invalid && e.Field != "TopicConfig.Partitions" && e.Field != "TopicConfig.Replicas" || is[*metastore.ClusterVersionError](err) {
		return refuse(errInvalidConfig, "%v", err)
	}
	return err
}

func (c *call) alterConfigs(ctx context.Context, req *kmsg.AlterConfigsRequest, resp *kmsg.AlterConfigsResponse) {
	for _, in := range req.Resources {
		changes := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		for _, entry := range in.Configs {
			changes.Configs = append(changes.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: entry.Name, Op: kmsg.IncrementalAlterConfigOpSet, Value: entry.Value})
		}
		out := kmsg.AlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminResult(c.alter(ctx, changes, true, req.ValidateOnly))
		resp.Resources = append(resp.Resources, out)
	}
}

func (c *call) incrementalAlterConfigs(ctx context.Context, req *kmsg.IncrementalAlterConfigsRequest, resp *kmsg.IncrementalAlterConfigsResponse) {
	for _, in := range req.Resources {
		out := kmsg.IncrementalAlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminResult(c.alter(ctx, in, false, req.ValidateOnly))
		resp.Resources = append(resp.Resources, out)
	}
}
