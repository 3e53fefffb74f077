package console

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// Keys and values are cut short: in a list, in a problem, and when one is shown alone.
const (
	listBytes   = "512"
	stuckBytes  = "4096"
	singleBytes = "65536"
)

// paging returns the parameters of a listing.
func (p *page) paging() []string {
	if p.Query.Get("n") == "1" {
		return append(p.from("cursor"), "n", "1", "max-bytes", singleBytes)
	}
	return append(p.from("cursor"), "n", strconv.Itoa(tableRows), "max-bytes", listBytes)
}

// overview needs no quorum.
func (p *page) overview() {
	p.template = "overview"
	p.Title = "Overview"

	p.load("listProblems")
	p.load("listMembers", "local", "true")
	p.load("listTopics", "local", "true")
	p.load("listAllQueues")
	p.load("listGroupLags")
	p.load("listStores")
	p.load("describeArchive")
	p.Problems = linked(p.problems())

	other := func(names ...string) bool {
		return !strings.Contains(strings.ToLower(strings.Join(names, " ")), strings.ToLower(strings.TrimSpace(p.Query.Get("q"))))
	}
	for _, part := range p.Parts {
		switch all := part.Data.(type) {
		case []api.TopicAnswer:
			part.Data = slices.DeleteFunc(all, func(t api.TopicAnswer) bool { return other(t.Name) || reserved.Is(t.Name) })
		case api.QueueList:
			all.Queues = slices.DeleteFunc(all.Queues, func(q api.QueueSummary) bool { return other(q.Topic, q.Name) })
			part.Data = all
		case api.GroupLags:
			all.Groups = slices.DeleteFunc(all.Groups, func(g api.GroupLag) bool { return other(g.Name, strings.Join(g.Topics, " ")) })
			part.Data = all
		case []api.Store:
			part.Data = slices.DeleteFunc(all, func(s api.Store) bool { return other(s.Name) })
		}
	}
}

// Silent returns the members that did not report for the overview.
func (p *page) Silent() []string {
	list, _ := p.Parts["listAllQueues"].Data.(api.QueueList)
	return list.Silent
}

// IsSilent reports whether a member is one of them.
func (p *page) IsSilent(name string) bool { return slices.Contains(p.Silent(), name) }

func (p *page) topic() {
	p.template = "topic"
	p.Title = p.Query.Get("topic")
	for _, name := range []string{"topicSettings", "offsets", "listQueues", "listMirrorSources"} {
		p.load(name, p.from("topic")...)
	}
	p.load("listPartitions", append(p.from("topic"), "local", "true")...)
	p.load("browse", append(p.from("topic", "partition", "from", "key", "newest"), p.paging()...)...)
}

// Span returns the offsets of a partition of the page's topic, or nil if they are not known.
func (p *page) Span(partition uint32) *api.OffsetRange {
	all, _ := p.Parts["offsets"].Data.([]api.OffsetRange)
	if int(partition) >= len(all) {
		return nil
	}
	return &all[partition]
}

func (p *page) queue() {
	p.template = "queue"
	p.Title = p.Query.Get("queue")
	p.load("describeQueue", p.from("topic", "queue")...)
	if state := p.Query.Get("state"); state == "dead" {
		p.load("listDeadLetters", append(p.from("topic", "queue", "all", "key", "error"), p.paging()...)...)
	} else {
		p.Query.Set("state", cmp.Or(state, string(stele.JobWaiting)))
		p.load("listJobs", append(p.from("topic", "queue", "state", "key", "tenant", "quoted-tenant"), p.paging()...)...)
	}
	if p.Query.Get("offset") != "" {
		p.load("explainJob", p.from("topic", "queue", "partition", "offset")...)
	}

	p.loading.Wait()
	if q, _ := p.Parts["describeQueue"].Data.(api.Queue); q.TenantHeader != "" {
		p.load("listTenants", p.from("topic", "queue")...)
	}
}

// A tab selects some of a queue's jobs.
type tab struct {
	State, Label string
	Count        int64 // negative if it is not known
}

// Tabs returns those of the page's queue.
func (p *page) Tabs() []tab {
	q, known := p.Parts["describeQueue"].Data.(api.Queue)
	all := []tab{
		{"waiting", "Waiting", q.Depth - q.Leased - q.Delayed - q.Failed}, {"leased", "Leased", q.Leased},
		{"delayed", "Delayed", q.Delayed}, {"failed", "Failed", q.Failed}, {"dead", "Dead letters", -1},
	}
	if q.WaitingLetters != nil && *q.WaitingLetters < status.MaxLetters {
		all[len(all)-1].Count = int64(*q.WaitingLetters)
	}
	for i := 0; !known && i < len(all); i++ {
		all[i].Count = -1
	}
	return all
}

func (p *page) group() {
	p.template = "group"
	p.Title = p.Query.Get("group")
	p.load("describeGroup", p.from("group")...)
	p.load("listProblems")
	p.showGroupProblems(p.Title)
}

func (p *page) store() {
	p.template = "store"
	p.Title = p.Query.Get("store")
	switch params := append(p.from("store"), p.paging()...); p.Query.Get("kind") {
	case "lease":
		p.load("listLeases", append(params, p.from("prefix")...)...)
	case "schedule":
		p.load("listScheduled", append(params, p.from("kv")...)...)
	default:
		p.load("listKeys", append(params, p.from("prefix")...)...)
	}
}
