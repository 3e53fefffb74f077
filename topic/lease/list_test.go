package lease_test

import (
	"context"
	"fmt"
	"log"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
)

func ExampleSet_All() {
	var leases *lease.Set // from lease.Open
	for l, err := range leases.All(context.Background(), "shard/") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s is held by %s\n", l.Name, l.Value)
	}
}

func TestAll(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		u := open(t, c.Node(0))
		b, gone := u.acquire("shard/b"), u.acquire("shard/c")
		a := u.acquire("shard/a")
		u.acquire("other")
		require.NoError(t, gone.Release(u.ctx))
		var got []lease.Entry
		for e, err := range u.All(u.ctx, "shard/") {
			require.NoError(t, err)
			got = append(got, e)
		}
		entry := func(name string, l *lease.Lease) lease.Entry {
			return lease.Entry{Name: name, Holder: lease.Holder{Token: l.Token(), Value: []byte("value")}, TTL: 10 * time.Second}
		}
		require.Equal(t, []lease.Entry{entry("shard/a", a), entry("shard/b", b)}, got)
	})
}

func TestALeaseWithoutAValueNamesItsNode(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		client := c.Connect()
		u := open(t, client)
		for want, value := range map[string][]byte{client.Name(): nil, "own": []byte("own"), "": {}} {
			l, err := u.Acquire(u.ctx, "lock", lease.Options{Value: value})
			require.NoError(t, err)

			holder, err := u.Holder(u.ctx, "lock")
			require.NoError(t, err)
			require.Equal(t, want, string(holder.Value))
			require.NoError(t, l.Release(u.ctx))
		}
	})
}
