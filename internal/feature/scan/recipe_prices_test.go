package scan_test

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/stelelog/stele"
)

// A price is the latest record of an item.
type price struct {
	value     string
	partition uint32
	appended  time.Time
}

// Prices is a view of the topic "prices". Register it once, for "GET /prices/{item}".
type Prices struct {
	mu     sync.Mutex
	reader *stele.TopicReader
	prices map[string]price
}

// Run builds the view anew and keeps it until the first error. You can then call Run again.
func (p *Prices) Run(ctx context.Context, node *stele.Node) error {
	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"prices"}, RequireComplete: true})
	if err != nil {
		return err
	}
	defer reader.Close()

	p.mu.Lock()
	p.reader = reader
	p.prices = map[string]price{}
	p.mu.Unlock()

	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		item := string(record.Key)
		next := price{value: string(record.Value), partition: record.Partition, appended: reader.AppendTime()}

		// If the topic has gained partitions, an older record may still arrive from the item's former partition.
		p.mu.Lock()
		if known := p.prices[item]; next.partition == known.partition || !next.appended.Before(known.appended) {
			p.prices[item] = next
		}
		p.mu.Unlock()
	}
	return nil
}

func (p *Prices) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	reader, prices := p.reader, p.prices
	p.mu.Unlock()
	if reader == nil {
		http.Error(w, "the view has not started", http.StatusServiceUnavailable)
		return
	}

	call, cancel := context.WithTimeout(r.Context(), 2*time.Second)
	defer cancel()

	if err := reader.WaitCaughtUp(call); err != nil {
		http.Error(w, err.Error(), stele.HTTPStatus(err))
		return
	}
	p.mu.Lock()
	latest := prices[r.PathValue("item")]
	p.mu.Unlock()
	fmt.Fprintln(w, latest.value)
}
