package metastore

// HoldTopics is not meant for hosts: it is exported only for the packages of this module.
// While held returns an error, this node rejects the creation of topics with that error, including
// requests that it receives as leader. System topics, staging and publishing are not affected.
// A nil held removes the restriction.
func (s *Store) HoldTopics(held func() error) { s.held.Store(&held) }

func (s *Store) checkHold(c command) error {
	create, creates := c.(createTopic)
	held := s.held.Load()
	if !creates || held == nil || *held == nil || isSystemName(create.Name) {
		return nil
	}
	return (*held)()
}
