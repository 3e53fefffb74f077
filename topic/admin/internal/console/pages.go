package console

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// Keys and values are cut short: in a list, and when one is shown alone.
const (
	listBytes   = "512"
	singleBytes = "65536"
)

// paging returns the parameters of a listing.
func (p *page) paging() []string {
	if p.Query.Get("n") == "1" {
		return append(p.from("cursor"), "n", "1", "max-bytes", singleBytes)
	}
	return append(p.from("cursor"), "n", strconv.Itoa(tableRows), "max-bytes", listBytes)
}

// overview needs no quorum, except for the names of groups.
func (p *page) overview() {
	p.template, p.Title = "overview", "Overview"
	p.load("listProblems")
	p.load("listMembers", "local", "true")
	p.load("listTopics", "local", "true")
	p.load("listAllQueues")
	p.load("listGroups")
	p.load("listStores")
	p.load("describeArchive")
	p.loading.Wait()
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
		case []string:
			part.Data = slices.DeleteFunc(all, func(name string) bool { return other(name) })
		case []api.Store:
			part.Data = slices.DeleteFunc(all, func(s api.Store) bool { return other(s.Name) })
		}
	}
}

// SubjectLink returns the URL of the page that shows the subject of a problem.
func (p *page) SubjectLink(of api.ProblemSubject) string {
	switch {
	case of.Partition != nil && of.Offset != nil:
		return link("topic", "topic", of.Topic, "partition", *of.Partition, "from", *of.Offset, "n", 1)
	case of.Topic != "" && of.Queue != "":
		return link("queue", "topic", of.Topic, "queue", of.Queue)
	case of.Group != "":
		return link("group", "group", of.Group)
	case of.Topic != "":
		return link("topic", "topic", of.Topic)
	case of.Node != "":
		return "#members"
	}
	return "../ui"
}

// Silent returns the members that did not report for the overview.
func (p *page) Silent() []string {
	list, _ := p.Parts["listAllQueues"].Data.(api.QueueList)
	return list.Silent
}

// IsSilent reports whether a member is one of them.
func (p *page) IsSilent(name string) bool { return slices.Contains(p.Silent(), name) }

func (p *page) topic() {
	p.template, p.Title = "topic", p.Query.Get("topic")
	for _, name := range []string{"topicSettings", "listPartitions", "offsets", "listQueues"} {
		p.load(name, p.from("topic")...)
	}
	p.load("browse", append(p.from("topic", "partition", "from", "key"), p.paging()...)...)
}

// A span is a partition's offsets.
type span struct {
	api.OffsetRange
	Latest stele.Offset // where the last page of records begins
}

// Span returns the offsets of a partition of the page's topic, or nil if they are not known.
func (p *page) Span(partition uint32) *span {
	all, _ := p.Parts["offsets"].Data.([]api.OffsetRange)
	if int(partition) >= len(all) {
		return nil
	}
	r := all[partition]
	return &span{r, max(r.Start, r.End-tableRows)}
}

func (p *page) queue() {
	p.template, p.Title = "queue", p.Query.Get("queue")
	p.load("describeQueue", p.from("topic", "queue")...)
	if state := p.Query.Get("state"); state == "dead" {
		p.load("listDeadLetters", append(p.from("topic", "queue", "all"), p.paging()...)...)
	} else {
		p.Query.Set("state", cmp.Or(state, string(stele.JobWaiting)))
		p.load("listJobs", append(p.from("topic", "queue", "state"), p.paging()...)...)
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
	for i := 0; !known && i < len(all); i++ {
		all[i].Count = -1
	}
	return all
}

func (p *page) group() {
	p.template, p.Title = "group", p.Query.Get("group")
	p.load("describeGroup", p.from("group")...)
}

func (p *page) store() {
	p.template, p.Title = "store", p.Query.Get("store")
	switch params := append(p.from("store"), p.paging()...); p.Query.Get("kind") {
	case "lease":
		p.load("listLeases", append(params, p.from("prefix")...)...)
	case "schedule":
		p.load("listScheduled", params...)
	default:
		p.load("listKeys", append(params, p.from("prefix")...)...)
	}
}
