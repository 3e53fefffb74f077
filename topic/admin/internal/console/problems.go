package console

import (
	"strings"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A notice is a problem as a page shows it.
type notice struct {
	api.Problem
	Link   string   // to its subject, from another page
	Skip   string   // the form that skips its record
	Record *part    // a page of records that begins with its own
	Alike  []notice // later ones with its code, which are folded
}

// Others counts the problems with its code that follow it, shown or not.
func (n notice) Others() int {
	count := n.More
	for _, other := range n.Alike {
		count += 1 + other.More
	}
	return count
}

// foldFrom is the number of problems with one code from which only the first is shown in full. An
// outage has one for each topic, and its cause must stay in sight.
const foldFrom = 4

// linked returns the notices of the overview.
func linked(all []api.Problem) (notices []notice) {
	count := map[string]int{}
	first := map[string]int{}
	for _, p := range all {
		count[p.Code]++
	}
	for _, p := range all {
		n := notice{Problem: p, Link: subjectLink(p)}
		if i, ok := first[p.Code]; ok && count[p.Code] >= foldFrom {
			notices[i].Alike = append(notices[i].Alike, n)
			continue
		}
		first[p.Code] = len(notices)
		notices = append(notices, n)
	}
	return notices
}

// problems returns the list of problems, once the page's parts have loaded.
func (p *page) problems() []api.Problem {
	p.loading.Wait()
	list, _ := p.Parts["listProblems"].Data.(api.ProblemList)
	return list.Problems
}

// subjectLink returns the URL of the page that shows the subject of a problem.
func subjectLink(p api.Problem) string {
	of := p.Subject
	kind, store, isStore := reserved.Split(of.Topic)
	switch {
	case of.Group != "":
		return link("group", "group", of.Group)
	case of.Queue != "" && p.Code == problem.DeadLettersWaiting.Code:
		return link("queue", "topic", of.Topic, "queue", of.Queue, "state", "dead")
	case of.Queue != "" && of.Topic != "":
		return link("queue", "topic", of.Topic, "queue", of.Queue)
	case isStore && kind != "state":
		return link("store", "kind", kind, "store", store)
	case of.Topic == reserved.Coordinators:
		return "#groups"
	case reserved.IsHidden(of.Topic):
		return "#queues"
	case of.Topic != "":
		return link("topic", "topic", of.Topic)
	case strings.HasPrefix(p.Code, "archive_"):
		return "#archive"
	}
	return "#members"
}

// recordsShown bounds the records that a group's page reads for its problems.
const recordsShown = 8

// showGroupProblems adds the problems of a group, with the records at which it is stuck.
func (p *page) showGroupProblems(group string) {
	for _, found := range p.problems() {
		of := found.Subject
		n := notice{Problem: found}
		if of.Group != group {
			continue
		}

		if found.Code == problem.RecordFailing.Code && of.Partition != nil && of.Offset != nil {
			if p.May("skipRecord") {
				n.Skip = link("do", "op", "skipRecord", "group", group, "topic", of.Topic, "partition", *of.Partition, "offset", *of.Offset)
			}
			if len(p.Problems) < recordsShown && p.May("browse") {
				n.Record = p.start("browse", "topic", of.Topic, "partition", api.Itoa(*of.Partition),
					"from", api.Itoa(*of.Offset), "n", "1", "max-bytes", stuckBytes)
			}
		}
		p.Problems = append(p.Problems, n)
	}
}

// Stuck returns the problem's record, or nil if it was not read or is gone.
func (n notice) Stuck() *api.Record {
	page, _ := n.Record.Data.(api.Page[api.Record])
	if len(page.Items) == 0 || page.Items[0].Offset != *n.Subject.Offset {
		return nil
	}
	return &page.Items[0]
}
