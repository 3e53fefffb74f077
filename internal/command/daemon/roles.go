package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/node/credwatch"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/transport"
)

// defineRoles defines the flags that restrict clients. The result completes Config after the flags of
// defineSecurity have.
func (n *Flags) defineRoles(f *flag.FlagSet) func() error {
	c := &n.Config
	clientCA := cmdline.FileFlag(f, "tls-client-ca", "PEM `file` with the authorities whose certificates give only a client's rights")
	keyring := cmdline.FileFlag(f, "keyring-file",
		"`file` with lines of USER SECRET, instead of -secret-file; the user "+membersUser+" has the members' secrets, newest first")
	rules := cmdline.FileFlag(f, "rules-file",
		"`file` of access rules for clients, Kafka clients and the API, with lines of USERS NAMES OPERATIONS; anything else is denied")

	f.IntVar(&c.UserLimits.Connections, "user-connections", c.UserLimits.Connections,
		"`number` of connections that one user's clients may have to this node (default 10000)")
	f.IntVar(&c.UserLimits.Requests, "user-requests", c.UserLimits.Requests,
		"`number` of requests that one user's clients may have in progress on this node (default 100000)")
	f.Func("user-bytes",
		"`size` of the buffers that one user's clients may hold on this node (default a quarter of its memory budget, at most 512 MiB)",
		func(s string) error {
			size, err := units.ParseBytes(s)
			c.UserLimits.Bytes = int(min(size, 1<<30)) // Open rejects that much
			return err
		})

	return func() error {
		if clientCA.Given() {
			if c.TLS == nil {
				return cmdline.Usagef("-tls-client-ca needs -tls-cert, -tls-key and -tls-ca")
			}
			c.TLS = new(*c.TLS)
			c.TLS.ClientCAFile = clientCA.Path
		}

		if keyring.Given() {
			if cmdline.Given(f, "secret-file") {
				return cmdline.Usagef("-keyring-file and -secret-file: move the secret to the keyring, as %q", membersUser+" SECRET")
			}
			n.kafka.users = &keyringUsers{file: keyring}
			c.Secret = nil
			c.LoadSecrets = func() (stele.Secrets, error) {
				secrets, err := readKeyring(keyring)
				if err != nil {
					return secrets, &credwatch.PublicError{Err: err}
				}
				return secrets, nil
			}
		}

		if !rules.Given() {
			return nil
		}
		n.rules = &rulesFile{file: rules, also: c.Authorize, log: zap.NewNop(), read: time.Now()}
		c.Authorize = n.rules.authorize
		return n.rules.load()
	}
}

// membersUser marks the members' secrets in a keyring.
const membersUser = "@members"

// readKeyring parses lines of a user and a secret. Its errors quote neither, since they may be swapped.
func readKeyring(file *cmdline.File) (stele.Secrets, error) {
	text, err := file.Text()
	s := stele.Secrets{Clients: map[string][][]byte{}}
	for i, line := range strings.Split(text, "\n") {
		switch fields := strings.Fields(line); {
		case len(fields) == 0, fields[0][0] == '#':
		case len(fields) != 2,
			len(fields[1]) < transport.MinSecret || len(fields[1]) > transport.MaxSecret,
			fields[0][0] == '@' && fields[0] != membersUser:
			return s, fmt.Errorf("-keyring-file: line %d: want a user or %s, and a secret of %d to %d characters without spaces",
				i+1, membersUser, transport.MinSecret, transport.MaxSecret)
		case fields[0] == membersUser:
			s.Members = append(s.Members, []byte(fields[1]))
		default:
			s.Clients[fields[0]] = append(s.Clients[fields[0]], []byte(fields[1]))
		}
	}
	if err == nil && len(s.Members) == 0 {
		err = fmt.Errorf("-keyring-file: want a line %q", membersUser+" SECRET")
	}
	return s, err
}

// watchKeyring lists the quoted lines of a keyring as a problem until ctx ends. They are no error, because
// a secret may have any characters, and members or clients may use it with its quotes.
func watchKeyring(ctx context.Context, file *cmdline.File, list *problem.List) {
	quoted := list.Track(problem.KeyringQuoted)
	defer quoted.End()

	for {
		text, _ := file.Text() // the node reports a keyring that it cannot read
		if err := checkUnquoted(text); err != nil {
			quoted.Fail(problem.Subject{}, err)
		} else {
			quoted.End()
		}

		if clock.Sleep(ctx, rereadRules, nil) != nil {
			return
		}
	}
}

// checkUnquoted returns an error that has the numbers of a keyring's quoted lines, but not their text.
func checkUnquoted(keyring string) error {
	var lines []string
	for i, line := range strings.Split(keyring, "\n") {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0][0] == '#' {
			continue
		}
		if slices.ContainsFunc(fields, isQuoted) || isQuoted(strings.TrimSpace(line)) {
			lines = append(lines, fmt.Sprint("line ", i+1))
		}
	}

	if len(lines) == 0 {
		return nil
	}
	return fmt.Errorf("-keyring-file: %s: want a user and a secret without quotes", strings.Join(lines, ", "))
}

// isQuoted reports whether s begins and ends with a quote. A generated secret may have one anywhere.
func isQuoted(s string) bool {
	const quotes = "\"'`“”‘’"
	return strings.TrimLeft(s, quotes) != s && strings.TrimRight(s, quotes) != s
}

// rereadRules is how long the rules are used before their file is read again.
const rereadRules = 5 * time.Second

// A rulesFile is the Authorize function of -rules-file.
type rulesFile struct {
	file    *cmdline.File
	also    func(context.Context, auth.Access) bool // the program's own, or nil
	log     *zap.Logger
	current atomic.Pointer[auth.Rules]

	reading       sync.Mutex // guards the rest
	read          time.Time
	text, failure string
	line          int // the invalid one, or 0
}

func (r *rulesFile) authorize(ctx context.Context, a auth.Access) bool {
	if r.reading.TryLock() { // the others do not wait for the disk
		r.reload()
		r.reading.Unlock()
	}
	return r.current.Load().Authorize(ctx, a) && (r.also == nil || r.also(ctx, a))
}

// watch lists an invalid edit, and the mistakes in the rules in use, as problems until ctx ends, also while nobody asks for access.
func (r *rulesFile) watch(ctx context.Context, list *problem.List) {
	invalid := list.Track(problem.RulesInvalid)
	ineffective := list.Track(problem.RulesIneffective)
	defer invalid.End()
	defer ineffective.End()
	for {
		r.reading.Lock()
		r.reload()
		failure := r.failure
		line := r.line
		r.reading.Unlock()
		switch {
		case failure == "":
			invalid.End()
		case line > 0: // without its text, which may be a misplaced secret
			invalid.Fail(problem.Subject{}, fmt.Errorf("-rules-file: line %d is invalid; the node's log says why", line))
		default:
			invalid.Fail(problem.Subject{}, errors.New(failure))
		}
		if mistakes := r.current.Load().Mistakes(); len(mistakes) > 0 {
			ineffective.Fail(problem.Subject{}, withoutValues(mistakes))
		} else {
			ineffective.End()
		}
		if clock.Sleep(ctx, rereadRules, nil) != nil {
			return
		}
	}
}

// withoutValues describes mistakes without their text, which may be a misplaced secret.
func withoutValues(mistakes []*auth.RuleError) error {
	var all []string
	for _, m := range mistakes {
		all = append(all, fmt.Sprintf("line %d: want %s", m.Line, m.Allowed))
	}
	return errors.New("-rules-file: " + strings.Join(slices.Compact(all), ". "))
}

func (r *rulesFile) reload() {
	if time.Since(r.read) < rereadRules {
		return
	}
	r.read = time.Now()
	old := r.text
	failure := ""
	if err := r.load(); err != nil {
		if failure = err.Error(); failure != r.failure {
			r.log.Error("cannot use the new rules; keeping the old ones", zap.Error(err))
		}
	} else if r.text != old {
		r.log.Info("new rules are in use")
	}
	r.failure = failure
}

func (r *rulesFile) load() error {
	r.line = 0
	text, rules, err := ReadRules(r.file)
	if invalid, ok := errors.AsType[*auth.RuleError](err); ok {
		r.line = invalid.Line
		return cmdline.Usagef("-rules-file: %v", err)
	}
	if err != nil {
		return err
	}
	r.text = text
	r.current.Store(rules)
	return nil
}

// ReadRules reads the file of -rules-file as a node does.
func ReadRules(file *cmdline.File) (text string, _ *auth.Rules, _ error) {
	text, err := file.Text()
	if err != nil {
		return "", nil, err
	}
	if strings.TrimSpace(text) == "" { // as while an editor writes it
		return "", nil, cmdline.Usagef("-rules-file is empty: to deny everything, leave a comment in it")
	}
	rules, err := auth.ParseRules(text)
	return text, rules, err
}
