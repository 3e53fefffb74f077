package cli

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

func runCreate(ctx context.Context, args []string, io console) error {
	f := newFlags("create", "Create makes a topic and returns when all its partitions have leaders.", io)
	topic := f.String("topic", "", "`name`: 1 to 179 of A-Z a-z 0-9 . _ -")
	partitions := f.Uint("partitions", 3, "how many partitions: 1 to 10000")
	replicas := f.Uint("replicas", 0, "how many nodes hold each partition; 0: three, or all if there are fewer")
	keep := keepFlags(f)
	compaction := compactionFlags(f)

	others := *operation("createTopic") // the flags above go in the body, which older nodes understand too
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
			KeepRequest: keep(),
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
func keepFlags(f *flags) func() api.KeepRequest {
	age := f.Duration("keep-age", 0, "remove records that were appended longer ago than this `duration`, such as 7d; 0: none")
	bytes := new(int64)
	cmdline.BytesVar(f.FlagSet, bytes, "keep-bytes",
		"remove the oldest records of a partition as long as this `size` stays, such as 10GB; 0: none")
	return func() api.KeepRequest { return api.Keeps(stele.Retention{Age: *age, Bytes: *bytes}) }
}

const retainAbout = `
Retain changes what a topic keeps; without -keep-age and -keep-bytes that is
everything. Records go within some seconds, and do not come back.
`

func runRetain(ctx context.Context, args []string, io console) error {
	f := newFlags("retain", retainAbout, io)
	keep := keepFlags(f)
	f.destructive()
	return f.askTopic(args, func(c *client.Client, topic string) error {
		var t changedTopic
		if err := f.change(ctx, c, http.MethodPut, client.TopicPath(topic, "/retention"), nil, keep(), &t); err != nil {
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
		"keep it so that it can be brought back for this `duration`, such as 7d; 0: delete it for good. "+
			"Without this flag the node's -delete-grace counts")
	f.destructive()

	return f.askTopic(args, func(c *client.Client, topic string) error {
		q := url.Values{}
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
Delete ends a topic. When it returns, nothing is ever appended to it again. With a
grace it keeps its name and its records until that is over, and undelete brings it
back; to delete it again without one ends that at once.
`
