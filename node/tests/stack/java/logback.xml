<!-- Logs only the service's own records, whose number is known. -->
<configuration>
  <appender name="console" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%level %message%n</pattern></encoder>
  </appender>
  <logger name="Orders" level="info"><appender-ref ref="console"/></logger>
  <root level="off"/>
</configuration>
