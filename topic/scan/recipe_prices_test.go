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

// servePrices keeps a view of the topic "prices", until the first error.
func servePrices(ctx context.Context, node *stele.Node, mux *http.ServeMux) error {
	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"prices"}, RequireComplete: true})
	if err != nil {
		return err
	}
	defer reader.Close()

	var mu sync.Mutex
	prices := map[string]price{}

	mux.HandleFunc("GET /prices/{item}", func(w http.ResponseWriter, r *http.Request) {
		call, cancel := context.WithTimeout(r.Context(), 2*time.Second)
		defer cancel()

		if err := reader.WaitCaughtUp(call); err != nil {
			http.Error(w, err.Error(), stele.HTTPStatus(err))
			return
		}
		mu.Lock()
		latest := prices[r.PathValue("item")]
		mu.Unlock()
		fmt.Fprintln(w, latest.value)
	})

	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		item := string(record.Key)
		next := price{value: string(record.Value), partition: record.Partition, appended: reader.AppendTime()}

		// If the topic has gained partitions, an older record may still arrive from the item's former partition.
		mu.Lock()
		if known := prices[item]; next.partition == known.partition || !next.appended.Before(known.appended) {
			prices[item] = next
		}
		mu.Unlock()
	}
	return nil
}
