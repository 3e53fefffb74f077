package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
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
		config := stele.Config{
			Cluster: first.Cluster,
			Name:    nodeName(len(s.nodes)),
			Dir:     dir,
			Listen:  addrs[0],
			Join:    []string{first.Listen},
			Secret:  first.Secret,
		}
		node, err := stele.Open(ctx, config)
		if err != nil {
			return err
		}
		s.configs = append(s.configs, config)
		s.nodes = append(s.nodes, node)
	}

	if s.passive {
		return poll(ctx, 2*time.Millisecond, s.hasGrown)
	}

	var programs errgroup.Group
	for _, node := range s.nodes {
		programs.Go(func() error { return node.WaitInSync(ctx) })
	}
	return programs.Wait()
}

// hasGrown reports whether every node votes, and has a replica of the topic. It only reads local state.
func (s *steleSubject) hasGrown() bool {
	voters := 0
	for _, member := range s.nodes[0].Members() {
		if member.Seat == stele.SeatVoter {
			voters++
		}
	}

	copied := func(t stele.Topic) bool {
		return t.Name == steleTopic && len(t.Partitions[0].Replicas) == len(s.nodes) && t.Partitions[0].Target == nil
	}
	return voters == len(s.nodes) && slices.ContainsFunc(s.nodes[0].Topics(), copied)
}

func (s *steleSubject) Reopen(ctx context.Context, closed func()) error {
	if err := s.Close(); err != nil {
		return err
	}
	s.nodes = nil
	s.producers = nil
	closed()

	for _, config := range s.configs {
		node, err := stele.Open(ctx, config)
		if err != nil {
			return err
		}
		s.nodes = append(s.nodes, node)
	}

	for _, node := range s.nodes {
		if err := node.WaitReady(ctx); err != nil {
			return err
		}
	}
	return s.openCallers(ctx, nil)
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
	s.configs = s.configs[:last]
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
			added, err := s.clients[0].MemberAddAsLearner(ctx, []string{s.url(addrs[1]).String()})
			if err == nil {
				id = added.Member.ID
			}
			return err
		})
		if err != nil {
			return err
		}

		name := nodeName(len(s.members))
		s.cluster = append(s.cluster, name+"="+s.url(addrs[1]).String())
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

func (s *etcdSubject) Reopen(ctx context.Context, closed func()) error {
	var configs []embed.Config
	for _, member := range s.members {
		configs = append(configs, member.Config())
	}

	if err := s.Close(); err != nil {
		return err
	}
	s.clients = nil
	clear(s.members)
	closed()

	var starters errgroup.Group
	for i := range configs {
		starters.Go(func() (err error) {
			s.members[i], err = startEtcd(ctx, &configs[i])
			return err
		})
	}
	if err := starters.Wait(); err != nil {
		return err
	}

	var addrs []string
	for _, config := range configs {
		addrs = append(addrs, config.ListenClientUrls[0].Host)
	}
	s.routes = newRoutes(len(s.members), 1)
	return s.connect(ctx, addrs)
}

func (s *etcdSubject) RemoveLastNode(ctx context.Context) error {
	id := s.members[len(s.members)-1].Server.MemberID()
	return retry(ctx, time.Minute, func(ctx context.Context) error {
		_, err := s.clients[0].MemberRemove(ctx, uint64(id))
		return err
	})
}
