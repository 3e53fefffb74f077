package stele_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// docs/cluster.md quotes the next function.

// grow turns the single node in dirs[0] into one of three. The other directories are empty.
func grow(ctx context.Context, dirs, addrs []string, secret []byte) (nodes []*stele.Node, _ error) {
	for i, name := range []string{"node-1", "node-2", "node-3"} { // a single node is named node-1
		node, err := stele.Open(ctx, stele.Config{Name: name, Dir: dirs[i], Listen: addrs[i], Secret: secret, Join: addrs})
		if err != nil {
			return nodes, err
		}
		nodes = append(nodes, node)
	}

	// Each call waits until the topics have been copied to its node. The cluster grows without these calls too.
	var waits errgroup.Group
	for _, node := range nodes {
		waits.Go(func() error { return node.WaitInSync(ctx) })
	}
	return nodes, waits.Wait()
}

// singleNodeDir returns the directory that the README's first program leaves.
func singleNodeDir(t *testing.T) string {
	ctx := t.Context()
	dir := t.TempDir()
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	require.NoError(t, err)

	_, err = node.EnsureTopic(ctx, "greetings", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	require.NoError(t, err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = producer.Produce(ctx, "greetings", stele.Record{Value: []byte("hello")})
	require.NoError(t, err)

	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "printers", Topics: []string{"greetings"}})
	require.NoError(t, err)
	_, err = consumer.Poll(ctx)
	require.NoError(t, err)
	require.NoError(t, consumer.Commit(ctx))
	require.NoError(t, consumer.Close(ctx))

	require.NoError(t, node.Shutdown(ctx))
	return dir
}

// freeAddrs returns different addresses on which nothing listens.

func TestTheManualGrowsASingleNode(t *testing.T) {
	longtest.Skip(t) // it needs sockets, and so waits for the promotions in real time
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	dirs := []string{singleNodeDir(t), t.TempDir(), t.TempDir()}
	nodes, err := grow(ctx, dirs, freeport.Addrs(t, 3), []byte("sixteen bytes or more"))
	for _, node := range nodes {
		defer node.Abort()
	}
	require.NoError(t, err)

	nodes[0].Abort()
	producer, err := nodes[1].NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = producer.Produce(ctx, "greetings", stele.Record{Value: []byte("again")})
	require.NoError(t, err)

	reader, err := nodes[2].NewReader(ctx, stele.TopicPartition{Topic: "greetings"}, stele.FromOffset(0))
	require.NoError(t, err)
	view, err := reader.Fetch(ctx, 1<<20)
	require.NoError(t, err)
	require.True(t, view.Next())
	require.Equal(t, "hello", string(view.Record().Value))

	// The group's offsets have survived the loss of the first node too.
	consumer, err := nodes[1].NewConsumer(ctx, stele.ConsumerConfig{Group: "printers", Topics: []string{"greetings"}})
	require.NoError(t, err)
	defer consumer.Close(ctx)
	records, err := consumer.Poll(ctx)
	require.NoError(t, err)
	require.Equal(t, "again", string(records[0].Value))
}

func TestInitialMembersOnASingleNodesDirectorySayHowToGrow(t *testing.T) {
	dir := singleNodeDir(t)
	for name, want := range map[string]any{"a": new(*stele.IdentityError), "node-1": new(*stele.ConfigError)} {
		addrs := freeport.Addrs(t, 3)
		_, err := stele.Open(t.Context(), stele.Config{
			Name:           name,
			Dir:            dir,
			InitialMembers: []stele.Peer{{Name: name, Addr: addrs[0]}, {Name: "b", Addr: addrs[1]}, {Name: "c", Addr: addrs[2]}},
			Secret:         []byte("sixteen bytes or more"),
		})

		require.ErrorAs(t, err, want)
		require.ErrorIs(t, err, stele.ErrRefused)
		require.ErrorContains(t, err, `Name "node-1"`)
		require.ErrorContains(t, err, "Listen, Secret and Join")
	}
}

// An environment variable that is not set gives an empty secret that is not nil.
func TestAnEmptySecretIsCalledEmpty(t *testing.T) {
	for name, cfg := range map[string]stele.Config{
		"single node":     {},
		"with an address": {Listen: "127.0.0.1:7941"},
		"initial member":  {Name: "a", InitialMembers: []stele.Peer{{Name: "a", Addr: "127.0.0.1:7941"}}},
	} {
		cfg.Dir = t.TempDir()
		cfg.Secret = []byte("")
		_, err := stele.Open(t.Context(), cfg)

		var invalid *stele.ConfigError
		require.ErrorAs(t, err, &invalid, name)
		require.Equal(t, "Secret", invalid.Field, name)
		require.ErrorContains(t, err, "empty", name)
	}
}
