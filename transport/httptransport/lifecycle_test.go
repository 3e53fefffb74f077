package httptransport_test

import (
	"context"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport/httptransport"
)

// A member joins, is promoted and replaces another, all on the ports of HTTP servers.
func TestAMemberIsReplacedOverHTTP(t *testing.T) {
	longtest.Skip(t)
	ctx := patient(t)
	check := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	shutDown := func(node *stele.Node) {
		grace, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		check(node.Shutdown(grace))
	}

	members := site{}.cluster(t, 3, false)
	seeds := []string{members[0].addr, members[1].addr}
	dir := t.TempDir()
	logs := slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})

	mux := http.NewServeMux()
	server := httptest.NewServer(mux)
	defer server.Close()
	addr := server.URL

	link := httptransport.Listen(addr) // where the other nodes reach your running HTTP server
	mux.Handle(httptransport.Path, link)
	node, err := stele.Open(ctx, stele.Config{Name: "d", Dir: dir, Join: seeds, Listener: link, Dialer: httptransport.Dialer(nil), Secret: secret, LogHandler: logs})
	check(err)
	defer shutDown(node)        // calls node.Shutdown with a fresh deadline
	check(node.WaitReady(ctx))  // joined as a learner, and node.AppliedCaughtUp() is true
	check(node.WaitInSync(ctx)) // promoted to voter
	leaving, err := node.Decommission(ctx, "c", stele.DecommissionOptions{})
	check(err)
	check(leaving.Wait(ctx))        // c's replicas have moved, and its directory can never return
	log.Print(node.Quarantine(ctx)) // data that d keeps but does not serve

	require.True(t, node.AppliedCaughtUp())
	var seats []string
	for _, m := range node.Members() {
		seats = append(seats, m.Name+" "+m.Seat.String())
	}
	require.ElementsMatch(t, []string{"a voter", "b voter", "d voter"}, seats)
}
