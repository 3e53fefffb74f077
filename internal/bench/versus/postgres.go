package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

// postgresGlob matches the servers of Debian's packages.
const postgresGlob = "/usr/lib/postgresql/*/bin/postgres"

// A postgres is a primary with standbys that stream its log, on loopback.
type postgres struct {
	bin     string // the directory of the programs
	dir     string
	owner   *syscall.SysProcAttr // of the processes
	servers []*exec.Cmd
	url     string  // of the primary
	links   network // not embedded, because PostgreSQL is not encrypted
}

// SetDelay delays the primary's links, to its standbys and to its clients.
func (p *postgres) SetDelay(oneWay time.Duration) { p.links.SetDelay(oneWay) }

// start creates the cluster, and returns when all standbys take part in its commits.
func (p *postgres) start(ctx context.Context, dir string, nodes int) error {
	found, _ := filepath.Glob(postgresGlob) // the pattern is valid
	if len(found) == 0 {
		return fmt.Errorf("PostgreSQL is not installed; install Debian's package postgresql: %w", errors.ErrUnsupported)
	}
	p.bin = filepath.Dir(found[len(found)-1])

	addrs, err := addresses(dir, nodes)
	if err != nil {
		return err
	}
	primary, err := p.links.expose(addrs[:1])
	if err != nil {
		return err
	}
	p.url = "postgres://versus@" + primary[0] + "/postgres?sslmode=disable"

	p.dir = filepath.Join(dir, "postgres")
	if p.owner, err = unprivilegedDir(p.dir); err != nil {
		return err
	}

	for i, addr := range addrs {
		if err := p.startServer(ctx, i, addr, nodes/2); err != nil {
			return fmt.Errorf("server %d: %w", i, err)
		}
	}
	return p.awaitCount(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'", nodes-1)
}

// startServer starts the primary if i is 0, and otherwise a standby. A commit waits until quorum standbys have synced it.
func (p *postgres) startServer(ctx context.Context, i int, addr string, quorum int) error {
	data := filepath.Join(p.dir, nodeName(i))
	create := p.command("initdb", "-D", data, "-U", "versus", "-A", "trust", "--no-sync")
	if i > 0 {
		create = p.command("pg_basebackup", "-D", data, "-d", p.url+"&application_name="+nodeName(i), "-R", "-c", "fast")
	}
	if out, err := create.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", create.Path, err, out)
	}

	host, port, _ := net.SplitHostPort(addr) // addresses has made it
	settings := []string{"listen_addresses=" + host, "port=" + port, "unix_socket_directories=", "shared_buffers=512MB", "max_wal_size=4GB"}
	if i == 0 && quorum > 0 {
		var standbys []string
		for standby := 1; standby <= 2*quorum; standby++ {
			standbys = append(standbys, nodeName(standby))
		}
		settings = append(settings, fmt.Sprintf("synchronous_standby_names=ANY %d (%s)", quorum, strings.Join(standbys, ", ")))
	}

	server := p.command("postgres", "-D", data)
	for _, setting := range settings {
		server.Args = append(server.Args, "-c", setting)
	}
	server.Stderr = os.Stderr
	if err := server.Start(); err != nil {
		return err
	}

	p.servers = append(p.servers, server)
	return p.awaitCount(ctx, "SELECT 1", 1)
}

func (p *postgres) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(p.bin, program), args...)
	cmd.Dir = p.dir
	cmd.SysProcAttr = p.owner
	return cmd
}

// awaitCount waits until a query on the primary has a result.
func (p *postgres) awaitCount(ctx context.Context, query string, want int) error {
	var last error
	err := poll(ctx, 20*time.Millisecond, func() bool {
		var conn *pgx.Conn
		if conn, last = pgx.Connect(ctx, p.url); last != nil {
			return false
		}
		defer conn.Close(ctx)

		var n int
		last = conn.QueryRow(ctx, query).Scan(&n)
		return n == want
	})
	if err != nil {
		return errors.Join(err, last)
	}
	return nil
}

// killProcesses stops the servers without a checkpoint.
func (p *postgres) killProcesses() {
	for _, server := range p.servers {
		_ = server.Process.Signal(syscall.SIGQUIT) // it may have exited
		_ = server.Wait()
	}
	p.servers = nil
}
