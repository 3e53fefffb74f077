package cli

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

func runCreate(ctx context.Context, args []string, io console) error {
	f := newFlags("create", "Create makes a topic and returns when all its partitions have leaders.", io)
	topic := f.String("topic", "", "`name` of the topic: 1 to 179 characters from A-Z a-z 0-9 . _ -")
	partitions := f.Uint("partitions", 1, "how many partitions: 1 to 10000; records keep their order only within a partition")
	replicas := f.Uint("replicas", 0, "how many nodes hold each partition; 0 means three, or every node of a smaller cluster")
	keep := keepFlags(f)
	compaction := compactionFlags(f)

	others := *operation("createTopic") // the flags above go in the body
	others.Params = slices.DeleteFunc(others.Params, func(p server.Param) bool { return f.Lookup(p.Flag) != nil })
	settings := f.params(&others)

	return f.ask(args, func() string {
		switch {
		case *topic == "":
			return "-topic is missing"
		case *partitions == 0 || *partitions > math.MaxUint32:
			return fmt.Sprintf("-partitions %d: want 1 to 10000", *partitions)
		case *replicas > math.MaxUint32:
			return fmt.Sprintf("-replicas %d: want 0 to the number of nodes", *replicas)
		}
		return ""
	}, func(c *client.Client) error {
		var t api.TopicAnswer
		request := api.CreateRequest{
			Partitions:  uint32(*partitions),
			Replicas:    uint32(*replicas),
			KeepRequest: api.Keeps(*keep),
			Compaction:  *compaction,
		}
		if err := c.CallJSON(ctx, http.MethodPost, client.TopicPath(*topic, ""), settings(), request, &t); err != nil {
			return err
		}

		each := ""
		if t.Partitions > 1 {
			each = " each"
		}
		return f.show(t, "created %s: %s on %s%s\n", t.Name,
			api.Plural(t.Partitions, "partition", "partitions"), api.Plural(t.Replicas, "node", "nodes"), each)
	})
}

// keepFlags are those that say what a topic keeps.
func keepFlags(f *flags) *stele.Retention {
	keep := new(stele.Retention)
	cmdline.DurationVar(f.FlagSet, &keep.Age, "keep-age", 0,
		"remove records that were appended longer ago than this `duration`, such as 7d; 0 means no limit")
	cmdline.BytesVar(f.FlagSet, &keep.Bytes, "keep-bytes",
		"remove a partition's oldest records, but keep at least this `size`, such as 10GB; 0 means no limit")
	return keep
}

const retainAbout = `
Retain changes a topic's retention limits. A limit that you do not name stays, and 0 removes
one. Records beyond the new limits are permanently deleted within seconds.
`

func runRetain(ctx context.Context, args []string, io console) error {
	f := newFlags("retain", retainAbout, io)
	keep := keepFlags(f)
	query := f.dropJobs()
	f.destructive()

	return f.askTopic(args, func(c *client.Client, topic string) error {
		var limits api.RetainRequest
		if f.given("keep-age") {
			limits.KeepAge = new(keep.Age.String())
		}
		if f.given("keep-bytes") {
			limits.KeepBytes = &keep.Bytes
		}
		if limits == (api.RetainRequest{}) {
			return cmdline.Usagef("want -keep-age, -keep-bytes or both; 0 removes a limit")
		}

		var t changedTopic
		if err := f.change(ctx, c, http.MethodPut, client.TopicPath(topic, "/retention"), query(), limits, &t); err != nil {
			return err
		}
		return f.show(t, "%s keeps %s\n", t.Name, t.KeepRequest)
	})
}

// A changedTopic is the result of a change of a topic.
type changedTopic struct {
	api.TopicAnswer
	api.WithEffect
}

func runDelete(ctx context.Context, args []string, io console) error {
	f := newFlags("delete", deleteAbout, io)
	grace := f.Duration("grace", 0,
		"`duration` for which the topic can be undeleted, such as 7d; 0 deletes it permanently. "+
			"The default is the node's -delete-grace, or else the longest of the members")
	query := f.dropJobs()
	f.destructive()

	return f.askTopic(args, func(c *client.Client, topic string) error {
		q := query()
		if f.given("grace") {
			q.Set("grace", grace.String())
		}
		var deleted api.WithEffect
		if err := f.change(ctx, c, http.MethodDelete, client.TopicPath(topic, ""), q, nil, &deleted); err != nil {
			return err
		}

		var t api.TopicAnswer // is asked for, as the grace may be the node's
		back := ""
		switch err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, ""), nil, nil, &t); {
		case t.Until != "":
			back = fmt.Sprintf("; until %s `{cli} undelete -topic %s` brings it back", t.Until, topic)
		case err != nil && client.RemoteOutcome(err) != stele.OutcomeRefused:
			back = "; `{cli} topics` says whether it can be brought back"
		}
		return f.show(deletion{topic, t.Until, deleted}, "deleted %s%s\n", topic, io.named(back))
	})
}

// A deletion is the result of delete.
type deletion struct {
	Name  string `json:"name"`
	Until string `json:"until,omitempty"` // the end of the grace period
	api.WithEffect
}

const deleteAbout = `
Delete deletes a topic. Once the command returns, the topic accepts no more records.

With a grace period, the topic keeps its name and records until the period ends, and
"{cli} undelete" can restore it. To end the grace period early, delete the topic again with
-grace 0.
`
