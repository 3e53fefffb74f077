package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
)

// This file handles the requests that describe and alter configurations.

func (c *call) describeConfigs(ctx context.Context, req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	_ = c.catchUp(ctx)

	type resource struct {
		kind kmsg.ConfigResourceType
		name string
	}
	seen := map[resource]bool{} // an answer is a thousand times as large as its question
	for _, in := range req.Resources {
		key := resource{in.ResourceType, in.ResourceName}
		if seen[key] {
			continue
		}
		seen[key] = true

		out := kmsg.DescribeConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		var err error
		out.Configs, err = c.describeResource(ctx, in, req.IncludeSynonyms)
		out.ErrorCode, out.ErrorMessage = adminResult(err)
		resp.Resources = append(resp.Resources, out)
	}
}

func (c *call) describeResource(
	ctx context.Context,
	in kmsg.DescribeConfigsRequestResource,
	synonyms bool,
) ([]kmsg.DescribeConfigsResponseResourceConfig, error) {
	switch id := fmt.Sprint(brokerID(c.env.Node)); {
	case in.ResourceType == kmsg.ConfigResourceTypeTopic:
		t, err := c.topic(ctx, Describe, in.ResourceName)
		if err == errOffsetsTopic {
			t = &metastore.Topic{Config: metastore.TopicConfig{Compact: true}}
		} else if err != nil {
			return nil, err
		}
		return describeTopic(t.Config, in.ConfigNames, synonyms), nil
	case in.ResourceType != kmsg.ConfigResourceTypeBroker && in.ResourceType != kmsg.ConfigResourceTypeBrokerLogger:
		return nil, refuse(errInvalidRequest, "only topics and brokers have configurations")
	case in.ResourceName != id && in.ResourceName != "":
		return nil, refuse(errInvalidRequest, "this is broker %s, not %.20q", id, in.ResourceName)
	case in.ResourceName == "" || in.ResourceType == kmsg.ConfigResourceTypeBrokerLogger:
		return nil, nil // there are no cluster-wide settings or loggers
	}

	return slices.DeleteFunc(c.brokerConfigs(), func(e kmsg.DescribeConfigsResponseResourceConfig) bool {
		return len(in.ConfigNames) > 0 && !slices.Contains(in.ConfigNames, e.Name)
	}), nil
}

// describeTopic lists the named configurations, or all if there are no names.
func describeTopic(cfg metastore.TopicConfig, names []string, synonyms bool) (all []kmsg.DescribeConfigsResponseResourceConfig) {
	o := overridesOf(cfg)
	for _, name := range settingNames {
		if len(names) > 0 && !slices.Contains(names, name) {
			continue
		}

		s := settings[name]
		source := o.source(name)
		out := kmsg.DescribeConfigsResponseResourceConfig{
			Name:       name,
			Value:      new(o.value(name)),
			Source:     source,
			IsDefault:  source == kmsg.ConfigSourceDefaultConfig,
			ConfigType: s.kind,
		}

		if synonyms && !out.IsDefault {
			out.ConfigSynonyms = append(out.ConfigSynonyms, kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{
				Name:   name,
				Value:  out.Value,
				Source: source,
			})
		}
		if synonyms {
			out.ConfigSynonyms = append(out.ConfigSynonyms, kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{
				Name:   name,
				Value:  &s.fallback,
				Source: kmsg.ConfigSourceDefaultConfig,
			})
		}
		all = append(all, out)
	}
	return all
}

// alter applies the entries of a request to a topic. If replace is set, other configurations
// return to their defaults.
func (c *call) alter(ctx context.Context, in kmsg.IncrementalAlterConfigsRequestResource, replace, validateOnly bool) error {
	if in.ResourceType != kmsg.ConfigResourceTypeTopic {
		return refuse(errInvalidRequest, "only the configurations of topics can be altered")
	}

	c.caughtUp = nil // an earlier resource of the request may be the same topic
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	t, err := c.topic(ctx, Alter, in.ResourceName)
	if err != nil {
		return err
	}

	edit := func(o overrides) error {
		if replace {
			clear(o)
		}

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

	cfg, err := configure(t.Config, int(t.Config.Replicas), edit)
	if err != nil || validateOnly || cfg == t.Config {
		return err
	}

	_, failed := c.node.UpdateTopic(ctx, t.Name, func(current *metastore.TopicConfig) {
		if cfg, err = configure(*current, int(current.Replicas), edit); err == nil {
			*current = cfg
		}
	})
	return cmp.Or(err, asConfigError(failed))
}

// asConfigError gives the refusal of a native setting the code that Kafka uses.
func asConfigError(err error) error {
	e, invalid := errors.AsType[*metastore.InvalidError](err)
	if (invalid && e.Field != "TopicConfig.Partitions" && e.Field != "TopicConfig.Replicas") || is[*metastore.ClusterVersionError](err) {
		return refuse(errInvalidConfig, "%v", err)
	}
	return err
}

func (c *call) alterConfigs(ctx context.Context, req *kmsg.AlterConfigsRequest, resp *kmsg.AlterConfigsResponse) {
	for _, in := range req.Resources {
		changes := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		for _, entry := range in.Configs {
			changes.Configs = append(changes.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
				Name:  entry.Name,
				Op:    kmsg.IncrementalAlterConfigOpSet,
				Value: entry.Value,
			})
		}
		out := kmsg.AlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminResult(c.alter(ctx, changes, true, req.ValidateOnly))
		resp.Resources = append(resp.Resources, out)
	}
}

func (c *call) incrementalAlterConfigs(
	ctx context.Context,
	req *kmsg.IncrementalAlterConfigsRequest,
	resp *kmsg.IncrementalAlterConfigsResponse,
) {
	for _, in := range req.Resources {
		out := kmsg.IncrementalAlterConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		out.ErrorCode, out.ErrorMessage = adminResult(c.alter(ctx, in, false, req.ValidateOnly))
		resp.Resources = append(resp.Resources, out)
	}
}
