//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"
)

// A price is a record of the compacted topic. An empty value is a tombstone.
type price struct{ key, value string }

// A priceLedger checks a compacted partition that has one writer.
type priceLedger struct {
	acked   map[int64]price  // by offset
	latest  map[string]int64 // by key: the offset of its last acknowledged record
	unknown map[price]bool
	next    int64 // after the last acknowledged record
}

func newPriceLedger() *priceLedger {
	return &priceLedger{acked: map[int64]price{}, latest: map[string]int64{}, unknown: map[price]bool{}}
}

func (l *priceLedger) acknowledge(offset int64, p price) error {
	if offset < l.next {
		return fmt.Errorf("%v was acknowledged at offset %d after a record at %d", p, offset, l.next-1)
	}
	l.acked[offset] = p
	l.latest[p.key] = offset
	l.next = offset + 1
	return nil
}

var errUncompacted = errors.New("after compaction")

// check judges a whole scan. If its only flaw is a key with two records below the offset
// compacted, the error matches errUncompacted.
func (l *priceLedger) check(records []recordLine, compacted int64) (err error) {
	last := map[string]int64{}
	for _, r := range records {
		got := price{r.Key, r.Value}
		want, ok := l.acked[r.Offset]
		if (ok && got != want) || (!ok && !l.unknown[got]) {
			return fmt.Errorf("%v was not written at offset %d", got, r.Offset)
		}
		if before, ok := last[r.Key]; ok && r.Offset < compacted {
			err = fmt.Errorf("key %s is at offsets %d and %d %w", r.Key, before, r.Offset, errUncompacted)
		}
		last[r.Key] = r.Offset
	}
	for key, want := range l.latest {
		if got, ok := last[key]; !ok || got < want {
			return fmt.Errorf("key %s lost its record at offset %d", key, want)
		}
	}
	return err
}

// checkPrices scans through a node. Its replica may still have to apply the last pass.
func (p *pipeline) checkPrices(ctx context.Context, node int, l *priceLedger, compacted int64) error {
	for deadline := time.Now().Add(serveBound); ; {
		page, ok := p.scan(ctx, node, pricesTopic, "")
		if !ok || page.More {
			return nil
		}
		err := l.check(page.Records, compacted)
		if !errors.Is(err, errUncompacted) || time.Now().After(deadline) {
			p.priceChecks.Add(1)
			return err
		}
		_ = wait(ctx, pollEvery) // if ctx has ended, the next scan fails
	}
}

// writePrices writes, compacts and checks the compacted topic, through each node in turn.
func (p *pipeline) writePrices(ctx context.Context, rng *rand.Rand) {
	l := newPriceLedger()
	compacted := int64(0)
	for i, node := 0, 0; wait(ctx, 30*time.Millisecond) == nil; i++ {
		node = p.cluster.after(node)
		var err error
		switch {
		case i%10 == 4: // the next put follows a pass, or runs into an interrupted one
			if p.request(ctx, node, http.MethodPost, "/topics/"+pricesTopic+"/compact", nil, nil) == acked {
				compacted = l.next
				p.passes.Add(1)
			}
		case i%10 == 9:
			err = p.checkPrices(ctx, node, l, compacted)
		default:
			err = p.putPrice(ctx, node, l, price{fmt.Sprint("k", rng.IntN(30)), strconv.Itoa(i)}, rng.IntN(6))
		}
		if err != nil {
			p.ledger.Violate("%s: %v", pricesTopic, err)
		}
	}
}

// putPrice makes one of several kinds of write.
func (p *pipeline) putPrice(ctx context.Context, node int, l *priceLedger, record price, kind int) error {
	body := map[string]any{"key": record.key, "value": record.value}
	switch kind {
	case 0:
		body["value"] = nil
		record.value = ""
	case 1:
		body["if_next"] = l.next
	case 2: // it must lose, unless the partition is empty
		body["if_next"] = max(l.next-1, 0)
	}
	var at struct{ Offset int64 }
	switch p.request(ctx, node, http.MethodPost, "/topics/"+pricesTopic+"/put", body, &at) {
	case acked:
		return l.acknowledge(at.Offset, record)
	case nothing:
		l.unknown[record] = true
	}
	return nil
}
