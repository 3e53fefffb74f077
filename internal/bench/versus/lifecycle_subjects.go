package main

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
)

func (s *steleSubject) AddNodes(ctx context.Context, root string, n int) error {
	for range n {
		dir, addrs, err := newNodeAddresses(root, len(s.nodes), 1)
		if err != nil {
			return err
		}

		first := s.configs[0]
		node, err := stele.Open(ctx, stele.Config{
			Cluster: first.Cluster,
			Name:    nodeName(len(s.nodes)),
			Dir:     dir,
			Listen:  addrs[0],
			Join:    []string{first.Listen},
		})
		if err != nil {
			return err
		}
		s.nodes = append(s.nodes, node)
	}

	var programs errgroup.Group
	for _, node := range s.nodes {
		programs.Go(func() error { return node.WaitInSync(ctx) })
	}
	return programs.Wait()
}

func (s *steleSubject) RemoveLastNode(ctx context.Context) error {
	last := len(s.nodes) - 1
	leaving, err := s.nodes[0].Decommission(ctx, nodeName(last), stele.DecommissionOptions{})
	if err != nil {
		return err
	}
	if err := leaving.Wait(ctx); err != nil {
		return err
	}

	s.nodes[last].Abort()
	s.nodes = s.nodes[:last]
	return nil
}

// AddNodes adds one learner at a time and promotes it. etcd refuses a change until it considers it safe.
func (s *etcdSubject) AddNodes(ctx context.Context, root string, n int) error {
	for range n {
		dir, addrs, err := newNodeAddresses(root, len(s.members), 2)
		if err != nil {
			return err
		}

		var id uint64
		err = retry(ctx, time.Minute, func(ctx context.Context) error {
			added, err := s.clients[0].MemberAddAsLearner(ctx, []string{"http://" + addrs[1]})
			if err == nil {
				id = added.Member.ID
			}
			return err
		})
		if err != nil {
			return err
		}

		name := nodeName(len(s.members))
		s.cluster = append(s.cluster, name+"=http://"+addrs[1])
		config := s.config(name, dir, addrs[0], addrs[1], addrs[1])
		config.ClusterState = "existing"

		member, err := startEtcd(ctx, config)
		s.members = append(s.members, member)
		if err != nil {
			return err
		}

		err = retry(ctx, time.Minute, func(ctx context.Context) error {
			_, err := s.clients[0].MemberPromote(ctx, id)
			return err
		})
		if err != nil {
			return fmt.Errorf("promote: %w", err)
		}
	}
	return nil
}

func (s *etcdSubject) RemoveLastNode(ctx context.Context) error {
	id := s.members[len(s.members)-1].Server.MemberID()
	return retry(ctx, time.Minute, func(ctx context.Context) error {
		_, err := s.clients[0].MemberRemove(ctx, uint64(id))
		return err
	})
}
