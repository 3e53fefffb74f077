package kafka

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A loginState is a connection's progress through SASL.
type loginState uint8

const (
	awaitingHandshake loginState = iota
	awaitingToken                // after handshake version 0, the token has no request header
	awaitingAuthenticate
	loggedIn
)

const mechanism = "PLAIN"

func (c *call) saslHandshake(req *kmsg.SASLHandshakeRequest) {
	resp := req.ResponseKind().(*kmsg.SASLHandshakeResponse)
	c.answer(resp, nil)
	if c.cfg.Authenticate != nil {
		resp.SupportedMechanisms = []string{mechanism}
	}
	switch {
	case c.cfg.Authenticate == nil || req.Mechanism != mechanism:
		resp.ErrorCode = errUnsupportedSASLMechanism
	case c.login != awaitingHandshake:
		resp.ErrorCode = errIllegalSASLState
	case req.Version == 0:
		c.login = awaitingToken
	default:
		c.login = awaitingAuthenticate
	}
}

func (c *call) saslAuthenticate(req *kmsg.SASLAuthenticateRequest) {
	resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
	if c.login != awaitingAuthenticate {
		resp.ErrorCode = errIllegalSASLState
		c.answer(resp, nil)
		return
	}
	err := c.logIn(req.SASLAuthBytes)
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = errSASLAuthenticationFailed, new("invalid user name or password")
	}
	c.answer(resp, err)
}

func (c *conn) acceptToken(token []byte) error {
	if err := c.logIn(token); err != nil {
		return err
	}
	return c.write(make([]byte, 4))
}

// logIn checks a PLAIN message: authorization identity, user and password, separated
// by NUL. The error holds nothing of the message, since any part may be a secret.
func (c *conn) logIn(token []byte) error {
	parts := strings.SplitN(string(token), "\x00", 4)
	if len(parts) != 3 || parts[1] == "" || parts[0] != "" && parts[0] != parts[1] {
		return violation("malformed SASL/PLAIN message")
	}
	ctx, cancel := withTimeout(c.ctx, c.loginBy.Sub(now()))
	defer cancel()
	if c.authenticate.DoContext(ctx, func() error { return c.cfg.Authenticate(ctx, parts[1], parts[2]) }) != nil {
		return violation("authentication failed")
	}
	c.identity.User, c.login = strings.Clone(parts[1]), loggedIn
	return nil
}
