package scan_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// Both recipes start on the member that was replaced, and again after it has crashed.
func TestTheRecipesStartOnAnOldCluster(t *testing.T) {
	longtest.SkipSlow(t)
	root := t.TempDir()

	feature.Run(t, 3, func(f *feature.Fixture) {
		one := func(int) []byte { return []byte("1") }
		aged.Live(f, f.Cluster, aged.Config{Topics: []aged.Topic{
			{Name: "sales", Partitions: 2, Forever: true, Value: one},
			{Name: "recent-sales", Value: one},
		}})
		f.Allow(10 * time.Minute)

		for range 2 {
			node := f.Node(2)
			f.WaitReady(2)
			ctx, cancel := context.WithCancel(f.Ctx)

			view, prices := newPrices()
			totals := &Totals{Topic: "sales", Root: root}
			partial := &Totals{Topic: "recent-sales", Root: root}

			var running sync.WaitGroup
			running.Go(func() { assert.ErrorIs(f, view.Run(f.Ctx, node), stele.ErrClosed) })
			running.Go(func() { totals.Run(ctx, node) })
			running.Go(func() { partial.Run(ctx, node) })
			time.Sleep(12 * time.Second) // the totals are saved once

			// Each response lies between what the topic had before it and after it.
			const item = "item-0"
			soldBefore, priceBefore := salesAndPrice(f, item)
			sold := numberAt(f, totals, "/?key="+item)
			price := numberAt(f, prices, "/prices/"+item)
			soldAfter, priceAfter := salesAndPrice(f, item)
			require.True(f, soldBefore <= sold && sold <= soldAfter, "%d sold, want %d to %d", sold, soldBefore, soldAfter)
			require.True(f, priceBefore <= price && price <= priceAfter, "price %d, want %d to %d", price, priceBefore, priceAfter)

			// No complete view can be built of a topic that has lost records.
			require.Equal(f, http.StatusServiceUnavailable, responseOf(partial, "/?key="+item).Code)

			f.Kill(2)
			time.Sleep(10 * time.Second)
			cancel()
			running.Wait()
			f.Restart(2)
		}
	})
}

// salesAndPrice reads the number of an item's sales, and its price, which only rises.
func salesAndPrice(f *feature.Fixture, item string) (sold, price int) {
	for _, record := range f.Read("sales") {
		if string(record.Key) == item {
			sold++
		}
	}

	for _, record := range f.Read(aged.Compacted) {
		if string(record.Key) == item {
			f.OK(fmt.Sscan(string(record.Value), &price))
		}
	}
	return sold, price
}

func responseOf(handler http.Handler, target string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, target, nil))
	return response
}

func numberAt(t testing.TB, handler http.Handler, target string) int {
	n, err := strconv.Atoi(strings.TrimSpace(responseOf(handler, target).Body.String()))
	require.NoError(t, err)
	return n
}
