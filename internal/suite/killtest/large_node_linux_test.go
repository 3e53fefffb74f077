//go:build integration

package killtest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

const (
	largeTopic      = "large"
	largePartitions = 4
	recordBytes     = 4 << 10
	valueBytes      = 120
	blockKeys       = 500 // are written together, and lie all over the store
)

// A LargeNode is the Node of TestLargeData. Apart from its copy rate, it has default settings.
type LargeNode struct {
	spec
	node     *stele.Node
	store    *kv.Store
	producer *stele.Producer
}

// contents returns the bytes that two numbers stand for, which do not compress.
func contents(a, b, size int) []byte {
	random := rand.NewPCG(uint64(a), uint64(b))
	data := make([]byte, 0, size)
	for len(data) < size {
		data = binary.LittleEndian.AppendUint64(data, random.Uint64())
	}
	return data
}

func keyOf(i int) string { return fmt.Sprintf("k%08x%d", uint32(i)*0x9e3779b1, i) }

func numberOf(key string) (int, error) { return strconv.Atoi(key[9:]) }

// Open starts the node.
func (n *LargeNode) Open(copyRate int64, _ *bool) error {
	ctx := context.Background()
	name := n.Peers[n.Index].Name
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	must(err)
	n.node, err = stele.Open(ctx, stele.Config{
		Name:           name,
		Dir:            filepath.Join(n.Dir, name),
		InitialMembers: n.Peers,
		Listener:       listener,
		LogHandler:     slog.NewTextHandler(os.Stderr, nil),
		CopyRate:       copyRate,
	})
	must(err)
	must(n.node.WaitReady(ctx))

	persist(func() (stele.Topic, error) {
		return n.node.EnsureTopic(ctx, largeTopic, stele.TopicConfig{Partitions: largePartitions})
	})
	n.store = persist(func() (*kv.Store, error) { return kv.Open(ctx, n.node, largeTopic, kv.Config{}) })
	n.producer, err = n.node.NewProducer(stele.ProducerConfig{})
	return err
}

// Records is a range of a partition.
type Records struct{ Partition, From, To int }

// Append appends records, unless an earlier call has. Verify finds any other cause of a conflict.
func (n *LargeNode) Append(r Records, _ *bool) error {
	var records []stele.Record
	for offset := r.From; offset < r.To; offset++ {
		records = append(records, stele.Record{Value: contents(r.Partition, offset, recordBytes)})
	}

	to := stele.TopicPartition{Topic: largeTopic, Partition: uint32(r.Partition)}
	err := n.producer.ProduceIf(context.Background(), to, stele.Offset(r.From), records...)
	if errors.As(err, new(*stele.ConflictError)) {
		return nil
	}
	return err
}

// A Block is a version of blockKeys keys. The first version is 1.
type Block struct{ Number, Version int }

// Put replaces the previous version of a block, unless an earlier call has.
func (n *LargeNode) Put(b Block, _ *bool) error {
	ctx := context.Background()
	first := b.Number * blockKeys
	old, err := n.store.Get(ctx, keyOf(first))
	switch {
	case err != nil && !errors.Is(err, kv.ErrNotFound):
		return err
	case bytes.Equal(old.Value, contents(first, b.Version, valueBytes)):
		return nil
	case b.Version > 1 && !bytes.Equal(old.Value, contents(first, b.Version-1, valueBytes)):
		must(fmt.Errorf("the version before %+v is lost", b))
	}

	ops := []kv.Op{kv.Check(keyOf(first), old.Revision)}
	for i := first; i < first+blockKeys; i++ {
		ops = append(ops, kv.Put(keyOf(i), contents(i, b.Version, valueBytes)))
	}
	_, err = n.store.Commit(ctx, ops...)
	return err
}

// A Recovery is how far a node has come since its start.
type Recovery struct {
	Copied   int64 // bytes
	Complete bool  // it has all replicas in sync, and its copy of the store serves
}

// Recovery describes the node.
func (n *LargeNode) Recovery(_ bool, r *Recovery) error {
	replicas := 0
	for _, p := range n.node.Status().Partitions {
		if p.Readable && !p.Target && (p.Topic == largeTopic || p.Topic == n.store.Topic()) {
			replicas++
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	parts := n.node.Internals()
	copies := parts.States.Status()
	r.Complete = replicas == largePartitions+2 && len(copies) == 1 && copies[0].Serving && n.node.WaitInSync(ctx) == nil
	r.Copied = int64(parts.Topics.Stats().FilledIn)
	return nil
}

// Acknowledged is what a cluster must hold.
type Acknowledged struct {
	Ends     [largePartitions]int
	Versions []int // by block
}

// Verify reads every record and key. A node that is in sync reads its own replicas.
func (n *LargeNode) Verify(want Acknowledged, _ *bool) error {
	ctx := context.Background()
	offsets, err := n.node.Offsets(ctx, largeTopic)
	if err != nil {
		return err
	}
	for p, end := range want.Ends {
		if int(offsets[p].End) != end {
			return fmt.Errorf("partition %d ends at %d, want %d", p, offsets[p].End, end)
		}
		if err := n.verifyRecords(ctx, p, end); err != nil {
			return err
		}
	}

	keys := 0
	for e, err := range n.store.All(ctx, "") {
		if err != nil {
			return err
		}
		if i, err := numberOf(e.Key); err != nil || !bytes.Equal(e.Value, contents(i, want.Versions[i/blockKeys], valueBytes)) {
			return fmt.Errorf("key %s has the wrong value", e.Key)
		}
		keys++
	}
	if keys != len(want.Versions)*blockKeys {
		return fmt.Errorf("the store has %d keys, want %d", keys, len(want.Versions)*blockKeys)
	}
	return nil
}

func (n *LargeNode) verifyRecords(ctx context.Context, partition, end int) error {
	reader, err := n.node.NewReader(ctx, stele.TopicPartition{Topic: largeTopic, Partition: uint32(partition)}, stele.FromStart())
	if err != nil {
		return err
	}
	defer reader.Close()

	next := 0
	for r, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		if int(r.Offset) != next || !bytes.Equal(r.Value, contents(partition, next, recordBytes)) {
			break
		}
		next++
		if next == end {
			return nil
		}
	}
	return fmt.Errorf("record %d of partition %d is wrong or missing", next, partition)
}
