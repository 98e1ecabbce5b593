import java.io.File;
import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Refuses each topic setting that has a file in the directory named by the system property "refused". */
public class TopicPolicy implements CreateTopicPolicy {
    public void validate(RequestMetadata request) {
        for (String name : request.configs().keySet()) {
            if (new File(System.getProperty("refused"), name).exists()) {
                throw new PolicyViolationException(name + " is not allowed here");
            }
        }
    }

    public void configure(Map<String, ?> configs) {}

    public void close() {}
}
