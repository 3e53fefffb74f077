//go:build unix

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	queuePath = "/topics/" + ordersTopic + "/queues/work"
	groupPath = "/groups/audit"
	// memberQuery makes a killed member's partitions move soon.
	memberQuery = "?topic=" + ordersTopic + "&session-timeout=2s"
	pollEvery   = 100 * time.Millisecond
)

// A pace is how each node is given orders: calls of 1 to most, with a pause between two.
type pace struct {
	most  int
	pause time.Duration
}

// A pipeline is the clients of the pipeline story.
type pipeline struct {
	cluster *cluster
	ledger  *pipelineLedger
	http    *http.Client

	partitions int // of ordersTopic; used by the story's goroutine
	pace       pace

	passes, priceChecks atomic.Int64 // compactions and checked scans

	writers, others sync.WaitGroup
	stopWriters     context.CancelFunc
}

func newPipeline(c *cluster, partitions int, pace pace, copies ...string) *pipeline {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}}
	return &pipeline{
		cluster:    c,
		ledger:     newPipelineLedger(copies...),
		http:       client,
		partitions: partitions,
		pace:       pace,
	}
}

// recordLine is a record in a response, or the line that ends a stream.
type recordLine struct {
	Partition  int
	Offset     int64
	Key, Value string
	Attempt    int
	Receipt    string
	Batch      string // ends a batch of a group

	Error   *string
	Outcome string
}

func (r *recordLine) place() place { return placeAt(r.Partition, r.Offset) }

// order returns the number of the order, or noOrder.
func (r *recordLine) order() number {
	n, err := strconv.ParseUint(r.Value, 10, 64)
	if err != nil {
		return noOrder
	}
	return number(n)
}

// start runs an ingress client and the given ones on every member, including later ones,
// and the readers.
func (p *pipeline) start(ctx context.Context, seed uint64, clients ...func(ctx context.Context, node int)) {
	writing, stopWriters := context.WithCancel(ctx)
	p.stopWriters = stopWriters
	for i, n := range p.cluster.nodes {
		repeat := func(ctx context.Context, pause time.Duration, f func()) {
			for wait(ctx, pause) == nil {
				if n.member.Load() {
					f()
				}
			}
		}
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		p.writers.Go(func() { repeat(writing, p.pace.pause, func() { p.accept(ctx, i, rng) }) })
		for _, f := range clients {
			p.others.Go(func() { repeat(ctx, pollEvery/2, func() { f(ctx, i) }) })
		}
	}
	for topic := range p.ledger.logs {
		p.others.Go(func() { p.follow(ctx, topic) })
	}
	p.others.Go(func() { p.watchGroup(ctx) })
	p.others.Go(func() { p.writePrices(ctx, rand.New(rand.NewPCG(seed, 1000))) })
}

// wait returns once the clients have ended, after their context.
func (p *pipeline) wait() {
	p.writers.Wait()
	p.others.Wait()
	p.http.CloseIdleConnections()
}

// send makes a request. If it succeeds, the caller closes the body. The only refusal
// that is not a violation is a conflict: a stale receipt or a lost conditional append.
func (p *pipeline) send(ctx context.Context, node int, method, path string, body any) (io.ReadCloser, answer) {
	var encoded []byte
	if body != nil {
		encoded, _ = json.Marshal(body) // maps and slices of strings and numbers
	}

	n := p.cluster.nodes[node]
	req, err := http.NewRequestWithContext(ctx, method, "http://"+n.http+path, bytes.NewReader(encoded))
	if err != nil {
		p.ledger.Violate("%s %s: %v", method, path, err)
		return nil, rejected
	}

	response, err := p.http.Do(req)
	switch {
	case isDial(err):
		return nil, rejected
	case err != nil:
		return nil, nothing
	case response.StatusCode < 300:
		return response.Body, acked
	}

	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, nothing
	}

	f := told(n.name, response.Status, text)
	if f.kind == garbled || (f.outcome == "refused" && response.StatusCode != http.StatusConflict) {
		p.ledger.Violate("%s %.60s: %v", method, path, f)
	}
	if f.outcome == "retry" || f.outcome == "refused" {
		return nil, rejected
	}
	return nil, nothing
}

// request is like send, and decodes the response into result unless that is nil.
func (p *pipeline) request(ctx context.Context, node int, method, path string, body, result any) answer {
	response, told := p.send(ctx, node, method, path, body)
	if told != acked {
		return told
	}
	defer response.Close()
	text, err := io.ReadAll(response)
	if err != nil {
		return nothing
	}
	if result != nil {
		if err := json.Unmarshal(text, result); err != nil {
			p.ledger.Violate("%s %.60s: %v", method, path, err)
			return nothing
		}
	}
	return acked
}

// accept passes some orders to a node's ingress.
func (p *pipeline) accept(ctx context.Context, node int, rng *rand.Rand) {
	records := make([]map[string]string, 1+rng.IntN(p.pace.most))
	first := p.ledger.issue(node, len(records), time.Now())
	for i := range records {
		records[i] = map[string]string{
			"topic": ordersTopic,
			"key":   strconv.Itoa(rng.IntN(100)),
			"value": fmt.Sprint(first + number(i)),
		}
	}
	p.ledger.answered(first, p.request(ctx, node, http.MethodPost, "/ingress", map[string]any{"records": records}, nil))
}

// join is a member of a group until its node stops. Failures of other nodes must not end it.
func (p *pipeline) join(ctx context.Context, node int, path string, each func(*recordLine)) {
	stream, told := p.send(ctx, node, http.MethodPost, path, nil)
	if told != acked {
		return
	}
	defer stream.Close()
	for lines := json.NewDecoder(stream); ; {
		var line recordLine
		if lines.Decode(&line) != nil {
			return
		}
		if line.Error == nil {
			each(&line)
		} else if !strings.Contains(*line.Error, "stopping") {
			p.ledger.Violate("%s on %s ended: %s: %s", path, nodeName(node), line.Outcome, *line.Error)
		}
	}
}

func (p *pipeline) transform(ctx context.Context, node int) {
	p.join(ctx, node, "/groups/billing/transform"+memberQuery+"&to="+invoicesTopic+","+shipmentsTopic, func(*recordLine) {})
}

func (p *pipeline) consume(ctx context.Context, node int) {
	floors := p.ledger.offsets()
	p.join(ctx, node, groupPath+"/records"+memberQuery+"&confirm=true", func(r *recordLine) {
		if r.Batch != "" {
			p.request(ctx, node, http.MethodPost, groupPath+"/confirm?batch="+r.Batch, nil, nil)
			return
		}
		p.ledger.delivered(r.place(), r.order(), floors[r.Partition])
	})
}

func (p *pipeline) watchGroup(ctx context.Context) {
	for node := 0; wait(ctx, pollEvery) == nil; node = p.cluster.after(node) {
		var group struct{ Partitions []recordLine }
		p.request(ctx, node, http.MethodGet, groupPath, nil, &group)
		for _, at := range group.Partitions {
			p.ledger.described(placeAt(at.Partition, max(at.Offset, 0)))
		}
	}
}

// work receives a batch. It lets some leases expire, and settles the others through the next node.
func (p *pipeline) work(ctx context.Context, node int) {
	var messages []recordLine
	began := p.ledger.now()
	p.request(ctx, node, http.MethodPost, queuePath+"/receive?max=200", nil, &messages)
	receipts := map[string][]string{}
	orders := map[string][]number{}
	for _, m := range messages {
		n := m.order()
		action := "ack"
		p.ledger.leased(n, m.Attempt, began)
		switch {
		case n%97 == 1 && m.Attempt == 1:
			continue
		case poison(n):
			action = "reject"
		}
		receipts[action] = append(receipts[action], m.Receipt)
		orders[action] = append(orders[action], n)
	}
	for action, all := range receipts {
		path := queuePath + "/" + action + "?receipts=" + url.QueryEscape(strings.Join(all, ","))
		if p.request(ctx, p.cluster.after(node), http.MethodPost, path, nil, nil) == acked ||
			p.request(ctx, node, http.MethodPost, path, nil, nil) == acked {
			p.ledger.settled(orders[action])
		}
	}
}

type scanPage struct {
	Records []recordLine
	Cursor  string
	More    bool
}

func (p *pipeline) scan(ctx context.Context, node int, topic, cursor string) (page scanPage, ok bool) {
	told := p.request(ctx, node, http.MethodGet, "/topics/"+topic+"/scan?cursor="+url.QueryEscape(cursor), nil, &page)
	return page, told == acked
}

// readPage passes the records after a cursor to the ledger.
func (p *pipeline) readPage(ctx context.Context, node int, topic, cursor string) (next string, atEnd bool) {
	page, ok := p.scan(ctx, node, topic, cursor)
	if !ok {
		return cursor, false
	}
	for _, r := range page.Records {
		p.ledger.read(topic, r.place(), r.order(), time.Now())
	}
	return page.Cursor, !page.More
}

// follow reads a topic through each node in turn.
func (p *pipeline) follow(ctx context.Context, topic string) {
	for node, cursor := 0, ""; wait(ctx, pollEvery) == nil; node = p.cluster.after(node) {
		cursor, _ = p.readPage(ctx, node, topic, cursor)
	}
}
