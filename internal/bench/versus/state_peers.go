package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

func (s *hraftSubject) OpenMachine(context.Context) (func(context.Context, []byte) error, error) {
	return func(_ context.Context, command []byte) error {
		return s.replicas[0][s.leader(0)].Apply(command, 0).Error()
	}, nil
}

type etcdKeys struct{ client *clientv3.Client }

func (s *etcdSubject) OpenKeys(context.Context) (Keys, error) { return etcdKeys{s.client()}, nil }

func (k etcdKeys) Get(ctx context.Context, key string) ([]byte, error) {
	response, err := k.client.Get(ctx, key)
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0].Value, nil
}

func (k etcdKeys) Put(ctx context.Context, key string, value []byte) (uint64, error) {
	response, err := k.client.Put(ctx, key, string(value))
	if err != nil {
		return 0, err
	}
	return uint64(response.Header.Revision), nil
}

func (k etcdKeys) PutAll(ctx context.Context, pairs []keyValue) error {
	var ops []clientv3.Op
	for _, p := range pairs {
		ops = append(ops, clientv3.OpPut(p.key, string(p.value)))
	}

	response, err := k.client.Txn(ctx).Then(ops...).Commit()
	if err != nil {
		return err
	}
	for _, p := range pairs {
		*p.revision = uint64(response.Header.Revision)
	}
	return nil
}

func (k etcdKeys) Swap(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", int64(revision))
	response, err := k.client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, string(value))).Commit()
	switch {
	case err != nil:
		return 0, err
	case !response.Succeeded:
		return 0, errors.New("the key has another revision")
	}
	return uint64(response.Header.Revision), nil
}

func (k etcdKeys) Watch(ctx context.Context, key string, after uint64, deliver func([]byte)) error {
	for response := range k.client.Watch(ctx, key, clientv3.WithRev(int64(after)+1)) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			deliver(event.Kv.Value)
		}
	}
	return errors.New("watch ended")
}

type natsKeys struct {
	jetstream.KeyValue
	allowStale bool
}

func (s *natsSubject) OpenKeys(ctx context.Context) (keys Keys, err error) {
	const bucket = "versus"
	err = retry(ctx, natsTimeout, func(ctx context.Context) error {
		config := jetstream.KeyValueConfig{Bucket: bucket, Storage: jetstream.FileStorage, Replicas: len(s.clients)}
		if _, err := s.clients[0].CreateOrUpdateKeyValue(ctx, config); err != nil {
			return err
		}
		stream, err := s.clients[0].Stream(ctx, "KV_"+bucket)
		if err != nil {
			return err
		}
		leader, err := s.leaderOf(stream.CachedInfo().Cluster)
		if err != nil {
			return err
		}
		store, err := s.clients[leader].KeyValue(ctx, bucket)
		keys = natsKeys{store, s.stale}
		return err
	})
	return keys, err
}

func (k natsKeys) Get(ctx context.Context, key string) ([]byte, error) {
	if !k.allowStale {
		return nil, fmt.Errorf("JetStream's reads ask no quorum, use -stale: %w", errors.ErrUnsupported)
	}

	// A replica that is behind does not have a new key yet.
	entry, err := k.KeyValue.Get(ctx, key)
	for errors.Is(err, jetstream.ErrKeyNotFound) {
		entry, err = k.KeyValue.Get(ctx, key)
	}
	if err != nil {
		return nil, err
	}
	return entry.Value(), nil
}

func (k natsKeys) PutAll(ctx context.Context, pairs []keyValue) error {
	var puts errgroup.Group
	for _, p := range pairs {
		puts.Go(func() (err error) {
			*p.revision, err = k.Put(ctx, p.key, p.value)
			return err
		})
	}
	return puts.Wait()
}

func (k natsKeys) Swap(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	return k.Update(ctx, key, value, revision)
}
